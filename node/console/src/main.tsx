// The console: a read-only view of the cluster, as the member that served the page sees it.

import { render } from "preact";
import { useEffect, useState } from "preact/hooks";
import { isLoggedIn, logOut, type Topology, type Traffic } from "./api";
import { Journal } from "./events";
import { count, nameOf, time } from "./format";
import { Login } from "./login";
import { Problems, Verdict, verdict } from "./overview";
import { type Polled, usePoll } from "./poll";
import { Protection } from "./protection";
import { Replication } from "./replication";
import { Charts, PERIOD_S } from "./traffic";
import { Zones } from "./zones";

/** Without a leader the topology needs no login, because only root could log in then. The rest still does. */
function Cluster({ topology, restart }: { topology: Topology; restart: () => void }) {
    const traffic = usePoll<Traffic>("holdfast/traffic", 2000, { seconds: PERIOD_S });
    return (
        <>
            <Verdict topology={topology} />
            <Problems topology={topology} />
            <Replication status={topology.replication} />
            <Zones topology={topology} traffic={traffic.error ? undefined : traffic.answer} />
            {traffic.error?.needsLogin ? (
                <Login onLogin={restart} />
            ) : (
                <>
                    <Charts traffic={traffic} />
                    <Protection />
                    <Journal />
                </>
            )}
        </>
    );
}

const Unknown = ({ polled: { error, answeredAt } }: { polled: Polled<Topology> }) => (
    <section id="unknown" class="card verdict bad" role="alert">
        <h2>The state is unknown: {error?.message}</h2>
        <p>
            Open the console of another member, or run <code>holdfastctl status</code>.
            {answeredAt && ` What follows is from ${time(answeredAt)} UTC.`}
        </p>
    </section>
);

function Page({ restart }: { restart: () => void }) {
    const polled = usePoll<Topology>("holdfast/topology", 1000);
    const { answer: topology, error } = polled;
    const own = topology?.members?.find(({ id }) => id === topology.header?.member_id);
    const title = topology && !error ? `${verdict(topology)[1]} · Holdfast` : "Holdfast";
    useEffect(() => void (document.title = title), [title]);
    if (error?.needsLogin) return <Login onLogin={restart} />;
    return (
        <>
            <header class="row">
                <h1>Holdfast</h1>
                <span class="note end">
                    {own && `as seen by ${nameOf(own)}, revision ${count(topology?.header?.revision)}`}
                </span>
                {isLoggedIn() && <button onClick={() => (logOut(), restart())}>Log out</button>}
            </header>
            {error && <Unknown polled={polled} />}
            <main class={error && "outdated"}>{topology && <Cluster topology={topology} restart={restart} />}</main>
        </>
    );
}

/** Discards all answers when the user changes. */
function Console() {
    const [logins, setLogins] = useState(0);
    return <Page key={logins} restart={() => setLogins(logins + 1)} />;
}

render(<Console />, document.body);
