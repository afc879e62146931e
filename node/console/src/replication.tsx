// What `holdfastctl replication status` prints: the role, the source, the lag and the last comparison.

import type { ReplicatedCluster, Replication as Status, Secondary } from "./api";
import { age, ago, count, counted, duration, number } from "./format";
import { Badge, type Column, Facts, Table } from "./parts";

const nameOf = (cluster?: ReplicatedCluster) => `${cluster?.name ?? ""} (${BigInt(cluster?.id ?? 0).toString(16)})`;

function role({ role, primary, successor }: Status) {
    if (!role) return "primary";
    if (role === "SUPERSEDED") return `superseded by ${nameOf(primary)}`;
    return successor ? `waits for the promotion of ${nameOf(successor)}` : `secondary of ${nameOf(primary)}`;
}

function following({ primary, lag_ms, lag_revisions, delay_ms, comparison }: Status) {
    return {
        Source: primary?.archive_url,
        Lag: `${duration(number(lag_ms))}, ${counted(number(lag_revisions), "revision")}`,
        ...(delay_ms && { Delay: duration(number(delay_ms)) }),
        "Last comparison": comparison ? (
            <>
                {comparison.is_equal ? <Badge tone="good">equal</Badge> : <Badge tone="bad">different</Badge>} at
                revision {count(comparison.revision)}, {ago(number(comparison.unix_ms))}
            </>
        ) : (
            "none yet"
        ),
    };
}

const SECONDARY_COLUMNS: Column<Secondary>[] = [
    { title: "Secondary", cell: ({ cluster }) => nameOf(cluster) },
    { title: "Problem", class: "wide", cell: ({ problem }) => problem ?? "none" },
    { title: "Lag", class: "number", cell: ({ lag_ms }) => duration(number(lag_ms)) },
    { title: "Delay", class: "number", cell: ({ delay_ms }) => (delay_ms ? duration(number(delay_ms)) : "none") },
    { title: "Revision", class: "number", cell: ({ revision }) => revision },
    { title: "Reported", class: "number", cell: ({ reported_unix_ms }) => ago(number(reported_unix_ms)) },
];

/** For the pages that show keys, which may look current on a secondary. */
export function SecondaryNote({ status }: { status?: Status }) {
    if (!status?.role) return null;
    const state =
        status.role === "SECONDARY" && !status.successor
            ? `It is up to ${age(number(status.lag_ms))} behind`
            : "Its keys may be outdated";
    return (
        <p id="secondary" class="note notice">
            This cluster is not the primary, and rejects writes. {state}.
        </p>
    );
}

export function Replication({ status }: { status?: Status }) {
    if (!status) return null;
    const isFollowing = status.role === "SECONDARY" && !status.successor;
    return (
        <section id="replication">
            <h2>Replication</h2>
            <div class="card">
                <Facts
                    facts={{ Role: role(status), Epoch: count(status.epoch), ...(isFollowing && following(status)) }}
                />
                {status.secondaries && (
                    <div class="footer">
                        <Table rows={status.secondaries} columns={SECONDARY_COLUMNS} empty="" />
                    </div>
                )}
            </div>
        </section>
    );
}
