// What `holdfastctl diff` prints: the keys below a prefix that were written since a time or revision.

import { useState } from "preact/hooks";
import type { Int64 } from "../api";
import { type Bytes, ctl, fromBase64 } from "../bytes";
import { counted, number, size, time } from "../format";
import type { Diff, KeyChange } from "../inspect";
import { Answer, Badge, Commands, Empty, KeyLink, Pages, Section, type Tone, Who } from "../parts";
import { scan, useAnswer } from "../poll";
import { link, type Params } from "../route";
import { Breadcrumbs, DENIED, PartialNote, SinceForm } from "./prefix";
import { ValueDiff, ValuesButton } from "./values";

const PAGE_CHANGES = 50;
const UNITS_S: Record<string, number> = { d: 86_400, h: 3600, m: 60, s: 1 };

/** Parses `5m`, `1h30m` or `2027-01-05 14:31`, which is in UTC. Returns NaN for anything else. */
function parseUnixS(since: string) {
    if (/^(\d+[dhms])+$/.test(since)) {
        const parts = Array.from(since.matchAll(/(\d+)(.)/g), ([, n, unit = ""]) => number(n) * number(UNITS_S[unit]));
        return parts.reduce((unixS, ageS) => unixS - ageS, Math.floor(Date.now() / 1000));
    }
    const [, date, clock] = /^(\d{4}-\d\d-\d\d)[ T](\d\d:\d\d(?::\d\d)?)Z?$/.exec(since) ?? [];
    return date ? Date.parse(`${date}T${clock}Z`) / 1000 : NaN;
}

const parseRevision = (since: string) => /^(?:revision )?(\d+)$/.exec(since)?.[1];

async function loadChanges(
    { prefix = "", since = "", from, to, start }: Params,
    isShown: boolean,
    signal: AbortSignal,
) {
    from ??= parseRevision(since);
    if (!from) {
        const point = { unix_s: parseUnixS(since) };
        from = (await scan<{ revision: Int64 }>("holdfast/find-revision", point, signal)).revision;
    }
    const request = { prefix: btoa(prefix), from_revision: from, limit: PAGE_CHANGES, keys_only: !isShown };
    let diff: Diff = { next_key: btoa(start ?? ""), to_revision: to };
    // A page may be empty, and not be the last.
    do {
        const page = { ...request, start_key: diff.next_key, to_revision: diff.to_revision, serializable: true };
        diff = await scan<Diff>("holdfast/diff", page, signal);
    } while (!diff.changes && diff.next_key);
    return { ...diff, from };
}

function kindOf({ before, after, is_value_equal }: KeyChange): [Tone, string] {
    if (after.is_deletion) return ["bad", "deleted"];
    if (!before) return ["good", "created"];
    return is_value_equal ? ["plain", "rewritten"] : ["warn", "changed"];
}

function Change({ change, prefix, isShown }: { change: KeyChange; prefix: Bytes; isShown: boolean }) {
    const { before, after, writes } = change;
    const [tone, kind] = kindOf(change);
    const sizes = [before, after].flatMap((version) =>
        version && !version.is_deletion ? size(version.value_bytes) : [],
    );
    return (
        <li>
            <div class="change">
                <Badge tone={tone}>{kind}</Badge>
                <KeyLink name={fromBase64(after.kv.key)} skipped={prefix.lastIndexOf("/") + 1} />
                <Who author={after.author} />
                <span class="note">
                    {counted(number(writes), "write")}, {[...new Set(sizes)].join(" → ")}
                </span>
                <time class="note">{after.author && time(number(after.author.unix_ms))}</time>
            </div>
            {isShown && <ValueDiff before={fromBase64(before?.kv.value)} after={fromBase64(after.kv.value)} />}
        </li>
    );
}

function Changes({ params }: { params: Params }) {
    const { prefix = "", since = "", start } = params;
    const [isShown, setShown] = useState(false);
    const diff = useAnswer([params, isShown], (signal) => loadChanges(params, isShown, signal));
    const { from, to_revision: to, changes, next_key, is_partial } = diff.answer ?? {};
    const revision = from ?? parseRevision(since);
    const target = revision ? `revision ${revision}` : `${time(parseUnixS(since) * 1000).replace(" ", "T")}Z`;
    const restore = ctl("restore --prefix=", prefix, `--to '${target}' --delete-newer --dry-run`);
    const list = () => (
        <>
            <ul class="list">
                {changes?.map((change) => (
                    <Change change={change} prefix={prefix} isShown={isShown} />
                ))}
            </ul>
            {!changes && <Empty>{start ? "There are no further changes." : "No key has changed."}</Empty>}
            <Pages
                first={start && link("changes", { prefix, since })}
                next={next_key && link("changes", { prefix, since, from, to, start: fromBase64(next_key) })}
            />
        </>
    );
    return (
        <>
            {is_partial && <PartialNote />}
            <Section
                id="changes"
                title="Changes"
                note={from && `revisions ${from} to ${to}`}
                controls={<ValuesButton isShown={isShown} setShown={setShown} />}
            >
                {diff.error?.isOutOfRange ? (
                    <Empty>
                        Cannot compare: {diff.error.message.replace(/^\w+: /, "")}. See the{" "}
                        <a href={link("storage")}>restorable period</a>.
                    </Empty>
                ) : (
                    <Answer of={diff} denied={DENIED} children={list} />
                )}
            </Section>
            <Commands
                commands={{
                    "Preview a restore to the start": changes && restore,
                    "Compare with the archive": diff.error?.isOutOfRange && restore,
                }}
            />
        </>
    );
}

export function ChangesPage({ params }: { params: Params }) {
    const { prefix = "", since = "" } = params;
    return (
        <>
            <div class="heading">
                <Breadcrumbs name={prefix} />
                <SinceForm prefix={prefix} since={since} />
            </div>
            {parseRevision(since) || parseUnixS(since) > 0 ? (
                <Changes params={params} />
            ) : (
                <div class="card">
                    <Empty>Enter a time such as 5m, 14:31 or 2027-01-05 14:31, in UTC, or a revision.</Empty>
                </div>
            )}
        </>
    );
}
