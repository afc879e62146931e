// What `holdfastctl top` prints, and a heat map of the prefixes over time.

import { ctl, fromBase64, nameText, printable } from "../bytes";
import { clock, count, duration, number, size } from "../format";
import type { LaggingWatcher, Load, LoadRow, SampledCall } from "../inspect";
import { Answer, type Column, Commands, Empty, Facts, Section, Share, Table, Tabs, User, Who } from "../parts";
import { usePoll } from "../poll";
import { entryLink, link, type Params } from "../route";
import { Breadcrumbs } from "./prefix";

const PERIODS_S: Record<string, number> = { "1m": 60, "15m": 900, "1h": 3600 };
const LEGEND_SHARES = [0.01, 0.1, 0.3, 0.6, 1];

interface Measure {
    of: (row?: LoadRow) => number;
    /** Of an amount for each second. */
    text: (rate: number) => string;
}

const rounded = (rate: number) => (rate > 0 && rate < 0.1 ? "<0.1" : count(rate < 10 ? rate : Math.round(rate)));

const MEASURES = {
    requests: { of: (row) => number(row?.requests), text: (rate) => `${rounded(rate)}/s` },
    bytes: { of: (row) => number(row?.bytes), text: (rate) => `${size(Math.round(rate))}/s` },
    time: { of: (row) => number(row?.time_us), text: (rate) => `${rounded(rate / 1000)} ms/s` },
} satisfies Record<string, Measure>;

const seconds = (load: Load) => Math.max(1, number(load.to_unix_s) - number(load.from_unix_s));
const rate = (load: Load, measure: Measure, row?: LoadRow) => measure.text(measure.of(row) / seconds(load));

/** The last step may not have ended. */
const stepRates = (load: Load, { steps = [] }: LoadRow) =>
    steps.map(
        (amount, step) => number(amount) / Math.max(1, Math.min(load.step_s, seconds(load) - step * load.step_s)),
    );

/** The square root keeps small loads visible beside a large one. */
const opacity = (share: number) => (share ? 0.14 + 0.86 * Math.sqrt(share) : 0.04);

function HeatRow({ load, row, measure, peak }: { load: Load; row: LoadRow; measure: Measure; peak: number }) {
    const steps = stepRates(load, row);
    return (
        <svg viewBox={`0 0 ${steps.length} 1`} preserveAspectRatio="none" aria-hidden="true">
            {steps.map((rate, step) => (
                <rect x={step} width={1 - steps.length / 600} height={1} opacity={opacity(rate / peak)}>
                    <title>
                        {`${clock((number(load.from_unix_s) + step * load.step_s) * 1000)} UTC: `}
                        {measure.text(rate)}
                    </title>
                </rect>
            ))}
        </svg>
    );
}

function HeatMap({ load, measure, params }: { load: Load; measure: Measure; params: Params }) {
    if (!load.prefixes) return <Empty>No call in this period has named a key.</Empty>;
    const peak = Math.max(1, ...load.prefixes.flatMap((row) => stepRates(load, row)));
    const names = load.prefixes.map(({ name }) => fromBase64(name));
    const [from, to] = [number(load.from_unix_s) * 1000, number(load.to_unix_s) * 1000];
    return (
        <div class="heat">
            {load.prefixes.map((row) => {
                const name = fromBase64(row.name);
                const isNarrower = row.is_prefix && name !== (params.prefix ?? "");
                const isRest = row.is_prefix && names.some((other) => other !== name && other.startsWith(name));
                const href = isNarrower ? link("load", { ...params, prefix: name }) : entryLink(name, row.is_prefix);
                return (
                    <div key={row.name}>
                        <span>
                            {name ? (
                                <a class="name" href={href}>
                                    {nameText(name)}
                                </a>
                            ) : (
                                "Other calls"
                            )}
                            <span class="note">
                                {isRest && "the rest of it, "}
                                {[row.top_method, printable(row.top_user ?? row.top_client ?? "")]
                                    .filter(Boolean)
                                    .join(" by ")}
                            </span>
                        </span>
                        <HeatRow load={load} row={row} measure={measure} peak={peak} />
                        <span class="number">{rate(load, measure, row)}</span>
                    </div>
                );
            })}
            <div class="note">
                <span class="legend">
                    0
                    <svg viewBox={`0 0 ${LEGEND_SHARES.length} 1`} aria-hidden="true">
                        {LEGEND_SHARES.map((share, x) => (
                            <rect x={x} width={0.9} height={1} opacity={opacity(share)} />
                        ))}
                    </svg>
                    {measure.text(peak)}
                </span>
                <span class="axis">
                    {[from, (from + to) / 2, to].map((unixMs) => (
                        <time>{clock(unixMs)}</time>
                    ))}
                </span>
            </div>
        </div>
    );
}

function callerColumns(load: Load, measure: Measure, title: "User" | "Client"): Column<LoadRow>[] {
    const other = (row: LoadRow) => (title === "User" ? row.top_client : <User name={row.top_user} />);
    return [
        { title, class: "wide", cell: (row) => <strong>{nameText(fromBase64(row.name)) || "(none)"}</strong> },
        { title: title === "User" ? "Main address" : "Main user", class: "minor", cell: other },
        { title: "Main method", class: "minor", cell: (row) => row.top_method },
        { title: "Requests", class: "number", cell: (row) => rate(load, MEASURES.requests, row) },
        { title: "Bytes", class: "number", cell: (row) => rate(load, MEASURES.bytes, row) },
        { title: "Time", class: "number", cell: (row) => rate(load, MEASURES.time, row) },
        { title: "Share", class: "bars", cell: (row) => <Share share={measure.of(row) / measure.of(load.total)} /> },
    ];
}

/** Not a link, because the key may be cut. */
const keyColumn: Column<{ key?: string }> = {
    title: "Key",
    class: "wide",
    cell: ({ key }) => <span class="name">{nameText(fromBase64(key)) || "–"}</span>,
};

const WATCHER_COLUMNS: Column<LaggingWatcher>[] = [
    keyColumn,
    { title: "By", class: "double", cell: ({ user, address }) => <Who author={{ user, address }} /> },
    { title: "Member", class: "minor", cell: (watcher) => watcher.member },
    { title: "Revisions behind", class: "number", cell: (watcher) => count(watcher.lag_revisions) },
];

const CALL_COLUMNS: Column<SampledCall>[] = [
    keyColumn,
    { title: "Method", cell: (call) => call.method },
    { title: "By", class: "double", cell: ({ user, client }) => <Who author={{ user, address: client }} /> },
    { title: "Member", class: "minor", cell: (call) => call.member },
    { title: "At", cell: (call) => clock(number(call.unix_s) * 1000) },
    { title: "Bytes", class: "number", cell: (call) => size(call.bytes) },
    { title: "Time", class: "number", cell: (call) => duration(number(call.time_us) / 1000) },
];

/** Operators work as root, and a name of 125 bytes may be cut. */
function limitCommands({ users, prefixes }: Load, measure: Measure) {
    const [user = "", prefix = ""] = [users, prefixes].map((rows) => fromBase64(rows?.[0]?.name));
    const limit = measure === MEASURES.bytes ? "--bytes-per-second SIZE" : "--requests-per-second COUNT";
    return {
        "Limit the heaviest user, on each member":
            user && user !== "root" && user.length < 125 && ctl("limits set --tenant-user=", user, limit),
        "Limit the heaviest prefix, on each member": prefix && ctl("limits set --prefix=", prefix, limit),
    };
}

function Report({ load, measure, params }: { load: Load; measure: Measure; params: Params }) {
    const { requests, bytes, time } = MEASURES;
    const totals = { Requests: requests, Bytes: bytes, "Time in calls": time };
    const facts = Object.fromEntries(Object.entries(totals).map(([name, of]) => [name, rate(load, of, load.total)]));
    const empty = "There were no calls in this period.";
    return (
        <>
            {load.is_partial && <p class="note notice">Without the role root, you see only your own calls.</p>}
            {load.silent_members && (
                <p class="note notice">The calls on {load.silent_members.join(", ")} are missing: no answer.</p>
            )}
            <section id="heat" class="card">
                <div class="summary">
                    <Facts facts={facts} />
                </div>
                <HeatMap load={load} measure={measure} params={params} />
            </section>
            <Section id="users" title="Users" note="estimated from a sample">
                <Table rows={load.users} columns={callerColumns(load, measure, "User")} empty={empty} />
            </Section>
            <Section id="clients" title="Clients">
                <Table rows={load.clients} columns={callerColumns(load, measure, "Client")} empty={empty} />
            </Section>
            <Section id="watchers" title="Lagging watchers">
                <Table rows={load.lagging_watchers} columns={WATCHER_COLUMNS} empty="No watcher lags." />
            </Section>
            <Section id="slowest" title="Slowest calls" note="in UTC">
                <Table rows={load.slowest} columns={CALL_COLUMNS} empty={empty} />
            </Section>
            {!load.is_partial && <Commands commands={limitCommands(load, measure)} />}
        </>
    );
}

export function LoadPage({ params }: { params: Params }) {
    const { prefix = "", period = "1m" } = params;
    const by = params.by === "bytes" || params.by === "time" ? params.by : "requests";
    const request = { seconds: PERIODS_S[period] ?? 60, measure: by.toUpperCase(), prefix: btoa(prefix) };
    const load = usePoll<Load>("holdfast/load", request.seconds > 60 ? 15_000 : 2000, request);
    const links = (param: string, values: object) =>
        Object.fromEntries(Object.keys(values).map((value) => [value, link("load", { ...params, [param]: value })]));
    return (
        <>
            <div class="heading">
                <Breadcrumbs name={prefix} page="load" params={params} />
                <span class="row">
                    {prefix && <a href={link("keys", { prefix })}>Its keys</a>}
                    <Tabs links={links("by", MEASURES)} current={by} />
                    <Tabs links={links("period", PERIODS_S)} current={period} />
                </span>
            </div>
            <Answer of={load}>{(load) => <Report load={load} measure={MEASURES[by]} params={params} />}</Answer>
        </>
    );
}
