// The last scrub, the archive, and the last restore drill.

import type { ComponentChildren } from "preact";
import type { Scrub, Backup } from "./api";
import { ago, count, duration, number, size, words } from "./format";
import { Answer, Badge, Facts } from "./parts";
import { usePoll } from "./poll";

const INTERVAL_MS = 5000;

function scrub({ result, silent_members }: Scrub) {
    return (
        <>
            {scrubResult(result)}
            {silent_members && <p class="note">{silent_members.join(", ")} may have a newer result.</p>}
        </>
    );
}

function scrubResult(result: Scrub["result"]) {
    if (!result)
        return (
            <p class="note">
                None has been completed yet. To start one: <code>holdfastctl scrub --now</code>
            </p>
        );
    const others = result.members?.filter((member) => member.result !== "EQUAL") ?? [];
    const badges = others.map(({ name, result = "UNKNOWN" }) => (
        <Badge tone={result === "NOT_COMPARED" ? "warn" : "bad"}>{`${name} ${words(result)}`}</Badge>
    ));
    const Result = others.length ? badges : <Badge tone="good">all equal</Badge>;
    return (
        <Facts facts={{ Result, Finished: ago(number(result.finished_unix_s) * 1000), Compared: size(result.bytes) }} />
    );
}

function archive({ url, is_restorable, revision, lag_ms, base, warnings }: Backup) {
    if (!url)
        return (
            <p class="note">
                Off. With <code>--archive-url</code>, the history can be restored.
            </p>
        );
    const facts = {
        State: is_restorable ? <Badge tone="good">restorable</Badge> : <Badge tone="bad">not restorable</Badge>,
        Revision: count(revision),
        Lag: duration(number(lag_ms)),
        Base: base ? ago(number(base.created_unix_ms)) : "none",
    };
    return [<Facts facts={facts} />, warnings?.map((warning) => <p class="note footer">{warning}</p>)];
}

function drill({ url, last_drill: drill }: Backup) {
    if (!url) return <p class="note">Drills need an archive.</p>;
    if (!drill)
        return (
            <p class="note">
                None has run yet. To start one: <code>holdfastctl backup drill</code>
            </p>
        );
    const newest = drill.restores?.[0];
    const facts = {
        Result: drill.has_passed ? <Badge tone="good">passed</Badge> : <Badge tone="bad">failed</Badge>,
        Started: ago(number(drill.started_unix_ms)),
        ...(newest && { Restored: `${count(newest.keys)} keys in ${duration(number(newest.recovery_time_ms))}` }),
    };
    return [<Facts facts={facts} />, drill.problems?.map((problem) => <p class="note">{problem}</p>)];
}

const Card = ({ title, children }: { title: string; children: ComponentChildren }) => (
    <article class="card">
        <h3>{title}</h3>
        {children}
    </article>
);

export function Protection() {
    const lastScrub = usePoll<Scrub>("holdfast/scrub", INTERVAL_MS);
    const backup = usePoll<Backup>("holdfast/backup", INTERVAL_MS);
    return (
        <section id="protection">
            <h2>Data protection</h2>
            <div class="grid">
                <Card title="Scrub">
                    <Answer of={lastScrub}>{scrub}</Answer>
                </Card>
                <Card title="Archive">
                    <Answer of={backup}>{archive}</Answer>
                </Card>
                <Card title="Restore drill">
                    <Answer of={backup}>{drill}</Answer>
                </Card>
            </div>
        </section>
    );
}
