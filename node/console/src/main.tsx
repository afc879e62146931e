// The console: a read-only view of the cluster, as the member that served the page sees it.

import { render } from "preact";
import { useEffect, useState } from "preact/hooks";
import { isLoggedIn, logOut, type Topology, type Traffic } from "./api";
import { fromText } from "./bytes";
import { Journal } from "./events";
import { count, nameOf, time } from "./format";
import { Login } from "./login";
import { canRead, Problems, Verdict, verdict } from "./overview";
import { ChangesPage } from "./pages/changes";
import { DocPage } from "./pages/docs";
import { KeyPage } from "./pages/key";
import { KeysPage } from "./pages/keys";
import { LoadPage } from "./pages/load";
import { LocksPage } from "./pages/locks";
import { StoragePage } from "./pages/storage";
import { Empty, User } from "./parts";
import { OnLoginNeeded, type Polled, usePoll, Visit } from "./poll";
import { Protection } from "./protection";
import { Replication, SecondaryNote } from "./replication";
import { entryLink, go, link, type Params, useRoute } from "./route";
import { Charts, PERIOD_S } from "./traffic";
import { Zones } from "./zones";

/** The first page of each entry is its target. */
const NAVIGATION: Record<string, [string, ...string[]]> = {
    Overview: [""],
    Keys: ["keys", "key", "changes"],
    Load: ["load"],
    Locks: ["locks"],
    Storage: ["storage"],
};

/** Without a leader the topology needs no login, because only root could log in then. The rest still does. */
function Overview({ topology, needsLogin }: { topology: Topology; needsLogin: boolean }) {
    const traffic = usePoll<Traffic>("holdfast/traffic", 2000, { seconds: PERIOD_S });
    return (
        <>
            <Verdict topology={topology} />
            <Problems topology={topology} />
            <Replication status={topology.replication} />
            <Zones topology={topology} traffic={traffic.error ? undefined : traffic.answer} />
            {!needsLogin && (
                <>
                    <Charts traffic={traffic} />
                    <Protection />
                    <Journal />
                </>
            )}
        </>
    );
}

/** A `key` hides the values again when the page shows other keys. */
function DataPage({ page, params, topology }: { page: string; params: Params; topology: Topology }) {
    switch (page) {
        case "keys":
            return <KeysPage params={params} />;
        case "key":
            return <KeyPage key={params.name} params={params} topology={topology} />;
        case "changes":
            return <ChangesPage key={params.prefix} params={params} topology={topology} />;
        case "load":
            return <LoadPage params={params} />;
        case "locks":
            return <LocksPage params={params} />;
        case "storage":
            return <StoragePage topology={topology} />;
        default:
            return <Empty>There is no such page.</Empty>;
    }
}

/** The current page on each other member that serves it. */
function otherConsoles({ members = [], header }: Topology) {
    const others = members.filter(({ id, member_role }) => id !== header?.member_id && member_role !== "WITNESS");
    const consoles = others.flatMap((member) => {
        const urls = member.client_urls?.filter((url) => /^https?:\/\//.test(url)) ?? [];
        const url = urls.find((url) => url.startsWith(location.protocol)) ?? urls[0];
        return url ? [{ name: nameOf(member), href: `${url.replace(/\/$/, "")}/console${location.hash}` }] : [];
    });
    return consoles.sort((a, b) => a.name.localeCompare(b.name));
}

function Unknown({ polled: { error, answer, answeredAt } }: { polled: Polled<Topology> }) {
    const links = otherConsoles(answer ?? {}).map(({ name, href }, index) => [
        index ? ", " : ": ",
        <a href={href}>{name}</a>,
    ]);
    return (
        <section id="unknown" class="card verdict bad" role="alert">
            <h2>The state is unknown: {error?.message}</h2>
            <p>
                Open the console of another member{links}. Or run <code>holdfastctl status</code>.
                {answeredAt && ` What follows is from ${time(answeredAt)}.`}
            </p>
        </section>
    );
}

function Search() {
    const submit = (event: SubmitEvent) => {
        event.preventDefault();
        const form = event.currentTarget as HTMLFormElement;
        const name = fromText(String(new FormData(form).get("name")));
        go(entryLink(name, !name || name.endsWith("/")));
        form.reset();
    };
    const label = "Go to a key or prefix";
    return (
        <form role="search" onSubmit={submit}>
            <input name="name" aria-label={label} placeholder={label} autocapitalize="none" spellcheck={false} />
        </form>
    );
}

interface HeaderProps {
    section?: string;
    topology?: Topology;
    user?: string;
    restart: () => void;
}

function Header({ section, topology, user, restart }: HeaderProps) {
    const own = topology?.members?.find(({ id }) => id === topology.header?.member_id);
    const [tone, text] = topology ? verdict(topology) : [];
    return (
        <header>
            <div class="row">
                <h1>Holdfast</h1>
                {text && section !== "Overview" && (
                    <a class={`badge ${tone}`} href={link("")}>
                        {text}
                    </a>
                )}
                <span class="note end">
                    {own && `as seen by ${nameOf(own)}, revision ${count(topology?.header?.revision)}`}
                </span>
                {isLoggedIn() && (
                    <span id="login" class="row">
                        <User name={user} />
                        <button onClick={() => (logOut(), restart())}>Log out</button>
                    </span>
                )}
            </div>
            <div class="navigation">
                <nav>
                    {Object.entries(NAVIGATION).map(([name, [page]]) => (
                        <a href={link(page)} aria-current={name === section && "page"}>
                            {name}
                        </a>
                    ))}
                </nav>
                <Search />
            </div>
        </header>
    );
}

function Page({ needsLogin, restart }: { needsLogin: boolean; restart: () => void }) {
    const { page, params, anchor, visit } = useRoute();
    const polled = usePoll<Topology>("holdfast/topology", 1000);
    const { error } = polled;
    const topology = error?.needsLogin ? undefined : polled.answer;
    const current = error ? undefined : topology;
    const section = Object.keys(NAVIGATION).find((name) => NAVIGATION[name]?.includes(page));
    const title = [page && section, current && verdict(current)[1], "Holdfast"].filter(Boolean).join(" · ");
    useEffect(() => void (document.title = title), [title]);
    const isDoc = page.startsWith("docs/");
    return (
        <>
            <Header section={section} topology={current} user={topology?.user} restart={restart} />
            {error && !error.needsLogin && <Unknown polled={polled} />}
            <main class={error && !isDoc ? "outdated" : undefined}>
                {isDoc ? (
                    <DocPage path={page} anchor={anchor} />
                ) : page ? (
                    topology &&
                    !needsLogin && (
                        <Visit.Provider value={visit}>
                            {(section === "Keys" || section === "Locks") && (
                                <SecondaryNote status={topology.replication} />
                            )}
                            <DataPage page={page} params={params} topology={topology} />
                        </Visit.Provider>
                    )
                ) : (
                    topology && <Overview topology={topology} needsLogin={needsLogin} />
                )}
            </main>
            {needsLogin && !isDoc && <Login hasLeader={!current || Boolean(canRead(current))} onLogin={restart} />}
        </>
    );
}

/** Discards all answers when the user changes. */
function Console() {
    const [logins, setLogins] = useState(0);
    const [needsLogin, setNeedsLogin] = useState(false);
    const restart = () => (setLogins(logins + 1), setNeedsLogin(false));
    return (
        <OnLoginNeeded.Provider value={() => setNeedsLogin(true)}>
            <Page key={logins} needsLogin={needsLogin} restart={restart} />
        </OnLoginNeeded.Provider>
    );
}

render(<Console />, document.body);
