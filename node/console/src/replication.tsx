// What `holdfastctl replication status` prints: the role, the source, the lag and the last comparison.

import type { ReplicatedCluster, Replication as Status } from "./api";
import { ago, count, counted, duration, number } from "./format";
import { Badge, Facts } from "./parts";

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
            </div>
        </section>
    );
}
