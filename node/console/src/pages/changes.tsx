// What `holdfastctl diff` prints: the keys below a prefix that were written since a time or revision.

import { useState } from "preact/hooks";
import { type ApiError, type ArchiveListing, type Int64, parsePoint, type Point, type Topology } from "../api";
import { type Bytes, ctl, fromBase64, toText } from "../bytes";
import { counted, exactTime, number, size, time } from "../format";
import type { Diff, FoundRevision, HistoryStart, KeyChange } from "../inspect";
import { canRead } from "../overview";
import { Answer, Badge, Commands, Empty, KeyLink, Pages, Section, type Tone, Who } from "../parts";
import { scan, useAnswer } from "../poll";
import { entryLink, link, type Params } from "../route";
import { Breadcrumbs, DENIED, PartialNote, SinceForm } from "./prefix";
import { ValueDiff, ValuesButton } from "./values";

const PAGE_CHANGES = 50;

interface Comparison extends Diff {
    point: Point;
    from: Int64;
    /** Present if the history begins after the point, and the comparison begins there. */
    historyStart?: HistoryStart;
}

async function loadPage(
    { prefix = "", from, to, start }: Params,
    options: { keys_only: boolean },
    signal: AbortSignal,
) {
    const keys = { prefix: btoa(prefix), with_transient: true };
    const request = { ...keys, from_revision: from, limit: PAGE_CHANGES, serializable: true, ...options };
    let diff: Diff = { next_key: btoa(start ?? ""), to_revision: to };
    // A page may be empty, and not be the last.
    do {
        const page = { ...request, start_key: diff.next_key, to_revision: diff.to_revision };
        diff = await scan<Diff>("holdfast/diff", page, signal);
    } while (!diff.changes && diff.next_key);
    return diff;
}

function findRevision(unixMs: number, signal: AbortSignal) {
    const request = { unix_s: Math.floor(unixMs / 1000), fraction_ms: unixMs % 1000, or_start: true };
    return scan<FoundRevision>("holdfast/find-revision", request, signal);
}

/** Without values. Later pages have the period of the first in their address. */
async function compare(params: Params, signal: AbortSignal): Promise<Comparison> {
    const point = await parsePoint(params.from ?? toText(params.since ?? "") ?? "", signal);
    const compareFrom = async ({ revision: from, start: historyStart }: FoundRevision) => ({
        ...(await loadPage({ ...params, from }, { keys_only: true }, signal)),
        point,
        from,
        historyStart,
    });
    if ("unix_ms" in point) return compareFrom(await findRevision(point.unix_ms, signal));
    // A revision needs no quorum, unless it is compacted.
    return compareFrom(point).catch(async (error: ApiError) => {
        const oldest = error.isOutOfRange && (await findRevision(0, signal));
        if (!oldest || number(oldest.revision) <= number(point.revision)) throw error;
        return compareFrom(oldest);
    });
}

async function isArchived(point: Point, signal: AbortSignal) {
    const { listing } = await scan<{ listing?: ArchiveListing }>("holdfast/backup/list", {}, signal);
    return listing?.ranges?.some((range) =>
        "unix_ms" in point
            ? number(range.first_unix_ms) < point.unix_ms && point.unix_ms <= number(range.last_unix_ms)
            : number(range.first_revision) <= number(point.revision) &&
              number(point.revision) <= Number(range.last_revision ?? Infinity),
    );
}

const pointText = (point: Point) => ("unix_ms" in point ? exactTime(point.unix_ms) : `revision ${point.revision}`);

function restoreCommand(prefix: Bytes, target: string) {
    const rest = `--to '${target}' --delete-newer --dry-run`;
    return prefix ? ctl("restore --prefix=", prefix, rest) : `holdfastctl restore --all ${rest}`;
}

const isTransient = ({ before, after }: KeyChange) => !before && after.is_deletion;

function kindOf(change: KeyChange): [Tone, string] {
    const { before, after, is_value_equal } = change;
    if (isTransient(change)) return ["bad", "transient"];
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
                    {counted(number(writes), "write")},{" "}
                    {isTransient(change) ? "created and deleted" : [...new Set(sizes)].join(" → ")}
                </span>
                <time class="note">{after.author && time(number(after.author.unix_ms))}</time>
            </div>
            {isShown &&
                (isTransient(change) ? (
                    <p class="note">
                        Its values are in <a href={entryLink(fromBase64(after.kv.key))}>its history</a>.
                    </p>
                ) : (
                    <ValueDiff before={fromBase64(before?.kv.value)} after={fromBase64(after.kv.value)} />
                ))}
        </li>
    );
}

const StartNote = ({ start: { compact_revision, unix_s } }: { start: HistoryStart }) => (
    <p id="start" class="note notice">
        The cluster's history begins later{unix_s && `, at ${time(number(unix_s) * 1000)}`}, so this compares from its
        start.{" "}
        {compact_revision && (
            <>
                Earlier changes are compacted, and not listed. See the <a href={link("storage")}>restorable period</a>.
            </>
        )}
    </p>
);

/** Absent unless the reader can do something about the error. */
function explain(error: ApiError, topology: Topology) {
    if (error.isInvalid || error.isOutOfRange)
        return `Cannot compare: ${error.message.replace(/^(holdfast|etcdserver): /, "")}.`;
    if (error.isUnavailable && !canRead(topology))
        return "Without a quorum, the member cannot find the revision of a time. Enter a revision.";
}

function Changes({ params, topology }: { params: Params; topology: Topology }) {
    const { prefix = "", since = "", start } = params;
    const [isShown, setShown] = useState(false);
    const compared = useAnswer(params, (signal) => compare(params, signal));
    const { point, from, to_revision: to, historyStart, is_partial } = compared.answer ?? {};
    // Of the same revisions, so that the period does not move.
    const withValues = useAnswer([params, from, to, isShown], async (signal) =>
        from && isShown ? loadPage({ ...params, from, to }, { keys_only: false }, signal) : undefined,
    );
    const isCompacted = historyStart?.compact_revision && !topology.history_without_archive;
    const archived = useAnswer(
        [point, isCompacted],
        async (signal) => point && isCompacted && isArchived(point, signal),
    );
    const diff = withValues.answer || withValues.error ? withValues : compared;
    const { changes, next_key } = diff.answer ?? {};
    const explanation = diff.error && explain(diff.error, topology);
    const list = () => (
        <>
            <ul class="list">
                {changes?.map((change) => (
                    <Change change={change} prefix={prefix} isShown={diff === withValues} />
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
            {historyStart && <StartNote start={historyStart} />}
            <Section
                id="changes"
                title="Changes"
                note={from && `revisions ${from} to ${to}`}
                controls={<ValuesButton isShown={isShown} setShown={setShown} />}
            >
                {explanation ? <Empty>{explanation}</Empty> : <Answer of={diff} denied={DENIED} children={list} />}
            </Section>
            <Commands
                commands={{
                    "Preview a restore to the start": changes && restoreCommand(prefix, `revision ${from}`),
                    "Compare with the archive": archived.answer && point && restoreCommand(prefix, pointText(point)),
                }}
            />
        </>
    );
}

export function ChangesPage({ params, topology }: { params: Params; topology: Topology }) {
    const { prefix = "", since } = params;
    return (
        <>
            <div class="heading">
                <Breadcrumbs name={prefix} />
                <SinceForm prefix={prefix} since={since} />
            </div>
            <Changes params={params} topology={topology} />
        </>
    );
}
