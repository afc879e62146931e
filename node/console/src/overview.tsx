// What `holdfastctl status` prints: the verdict, and the problems.

import type { Topology } from "./api";
import { age, counted, nameOf, number } from "./format";
import { DocLink, Facts, type Tone } from "./parts";

export function verdict(topology: Topology): [Tone, string] {
    const { role, successor } = topology.replication ?? {};
    if (role === "SUPERSEDED") return ["bad", "Superseded: another cluster is the primary"];
    if (successor) return ["bad", "No primary: writes wait for a promotion"];
    const [tone, text] = health(topology);
    const { label, isBlocked, isCopying } = migration(topology);
    if (isBlocked && tone !== "bad") return [isCopying ? "warn" : "bad", `${label}: writes are rejected`];
    if (isSwitchedOff(topology) && tone !== "bad" && !role) return ["bad", "Writes are switched off"];
    if (label) return [tone, `${label} · ${text}`];
    return [tone, role ? `Secondary · ${text}` : text];
}

const isSwitchedOff = ({ switched_off }: Topology) => switched_off && switched_off !== "SWITCHED_OFF_SOME_WRITES";

/** What a migration keeps the cluster from serving. The label is absent unless one is open. */
function migration({ migration_phase, is_migration_stalled }: Topology) {
    const phase = migration_phase?.replace("MIGRATION_PHASE_", "").replace("_", " ").toLowerCase() ?? "finished";
    const hidesKeys = ["copying", "aborted", "failed"].includes(phase);
    const isStalled = is_migration_stalled && ["following", "cutting over"].includes(phase);
    return {
        label: phase === "finished" ? undefined : `Migration ${isStalled ? "stalled" : phase}`,
        isCopying: phase === "copying",
        isBlocked: hidesKeys || isStalled,
        hidesKeys,
    };
}

/** Of the cluster itself, whatever its role. */
function health(topology: Topology): [Tone, string] {
    const problems = topology.problems?.length ?? 0;
    switch (topology.availability) {
        case "AVAILABLE":
            if (problems > 0) return ["warn", `Working, with ${counted(problems, "problem")}`];
            return topology.tolerates_any_zone_loss ? ["good", "Healthy"] : ["warn", "Working, without a spare zone"];
        case "READ_ONLY":
            return ["bad", "Read-only: an alarm blocks writes"];
        case "NO_LEADER":
            return ["bad", "No leader: writes have stopped"];
        default:
            return ["bad", waitsForVoter(topology) ? "Writes wait for a member" : "No quorum: writes have stopped"];
    }
}

function survives(topology: Topology) {
    if (topology.availability !== "AVAILABLE") return "nothing";
    if (!topology.spare_voters) return "no further failure";
    const critical = topology.zones?.filter((zone) => zone.voters_up && !zone.has_quorum_without_zone) ?? [];
    const zones = critical.length
        ? `but not of zone ${critical.map(({ zone }) => zone).join(" or ")}`
        : topology.tolerates_any_zone_loss
          ? "or of any zone"
          : "but zones are unknown";
    return `the loss of ${counted(topology.spare_voters, "voter")}, ${zones}`;
}

/** Whether enough voters run, but one of them lacks space or entries. */
const waitsForVoter = (topology: Topology) => topology.has_read_quorum !== undefined;

export const canRead = ({ availability, has_read_quorum }: Topology) =>
    availability === "AVAILABLE" || availability === "READ_ONLY" || has_read_quorum;

/** A member keeps the role of leader for a while after it has lost its quorum, or has stopped. It leads no longer. */
export const leaderOf = (topology: Topology) =>
    canRead(topology) || waitsForVoter(topology) ? topology.members?.find(({ role }) => role === "LEADER") : undefined;

export function Verdict({ topology }: { topology: Topology }) {
    const [tone, text] = verdict(topology);
    const leader = leaderOf(topology);
    const { role, is_seeding } = topology.replication ?? {};
    const { isBlocked, hidesKeys } = migration(topology);
    const canWrite = topology.availability === "AVAILABLE" && !role && !isBlocked && !isSwitchedOff(topology);
    const hasMoved = topology.switched_off === "SWITCHED_OFF_ALL_WRITES_AND_READS";
    const facts = {
        Writes: canWrite ? (topology.switched_off ? "some are switched off" : "yes") : "no",
        Reads:
            is_seeding || hidesKeys || hasMoved
                ? "no"
                : canRead(topology) && !role && !isBlocked
                  ? "yes"
                  : "serializable only",
        Voters: `${topology.voters_up ?? 0} of ${topology.voters} up, ${topology.quorum} needed`,
        Leader: leader ? nameOf(leader) : "none",
        Alarms: topology.alarms?.join(", ") ?? "none",
        Survives: survives(topology),
    };
    return (
        <section id="verdict" class={`card verdict ${tone}`}>
            <h2 aria-live="polite">{text}</h2>
            <Facts facts={facts} />
        </section>
    );
}

export function Problems({ topology: { problems, members } }: { topology: Topology }) {
    if (!problems) return null;
    return (
        <section id="problems">
            <h2>Problems</h2>
            <ol class="card">
                {problems.map((problem) => {
                    const member = members?.find(({ id }) => id === problem.member_id);
                    const isForMachine = !/^(holdfastctl|kubectl)/.test(problem.command);
                    const place = member && isForMachine ? `On ${nameOf(member)}` : "Run";
                    return (
                        <li>
                            <p>{problem.text}</p>
                            <p class="note">
                                {place}: <code>{problem.command}</code>
                            </p>
                            <p class="note">
                                {problem.age_ms && `For ${age(number(problem.age_ms))} or longer. `}
                                See <DocLink doc={problem.doc} />
                            </p>
                        </li>
                    );
                })}
            </ol>
        </section>
    );
}
