import type { Member, Topology, Traffic, Zone } from "./api";
import { count, counted, duration, nameOf, number, words } from "./format";
import { leaderOf } from "./overview";
import { Badge, Facts, type Tone } from "./parts";

/** The figures of a member cover this period. */
const RECENT_S = 30;

function healthOf({ health = "unreachable" }: Member): [Tone, string] {
    if (health === "ok" || health === "witness") return ["good", "ok"];
    return [["lagging", "low-space"].includes(health) ? "warn" : "bad", health];
}

function rolesOf({ role, member_role }: Member, isLeader: boolean) {
    if (role === "LEADER" && !isLeader) return ["voter"];
    // A standby that has become a voter is an ordinary member.
    if (member_role && role === "LEARNER") return [words(member_role)];
    return [role, member_role === "WITNESS" ? member_role : undefined].flatMap((name) => (name ? [words(name)] : []));
}

function figures(member: Member, traffic?: Traffic) {
    const lag = number(member.lag_entries);
    const facts = { Lag: `${count(lag)} ${lag === 1 ? "entry" : "entries"}` };
    const samples = traffic?.members?.find(({ id }) => id === member.id)?.samples;
    if (!traffic || !samples) return facts;
    const recent = samples.slice(-Math.ceil(RECENT_S / traffic.step_s));
    const sum = (field: "requests" | "errors") => recent.reduce((sum, sample) => sum + number(sample[field]), 0);
    const p99 = Math.max(...recent.map((sample) => number(sample.p99_us)));
    return {
        ...facts,
        Requests: `${count(sum("requests") / (recent.length * traffic.step_s))}/s`,
        p99: p99 ? duration(p99 / 1000) : "–",
        Errors: count(sum("errors")),
    };
}

function MemberRow({ member, isLeader, traffic }: { member: Member; isLeader: boolean; traffic?: Traffic }) {
    const [tone, health] = healthOf(member);
    return (
        <li class="member" data-member={nameOf(member)}>
            <div class="row">
                <strong>{nameOf(member)}</strong>
                {rolesOf(member, isLeader).map((role) => (
                    <span class={role === "leader" ? "badge leader" : "note"}>{role}</span>
                ))}
                <span class="note end">{member.version}</span>
                <Badge tone={tone}>{health}</Badge>
            </div>
            {health !== "unreachable" && <Facts facts={figures(member, traffic)} />}
        </li>
    );
}

function summary(zone?: Zone): [Tone, string] {
    if (!zone?.voters) return ["plain", "no voters"];
    const up = zone.voters_up ?? 0;
    return [up === zone.voters ? "good" : up ? "warn" : "bad", `${up} of ${counted(zone.voters, "voter")} up`];
}

export function Zones({ topology, traffic }: { topology: Topology; traffic?: Traffic }) {
    const members = (topology.members ?? []).toSorted((a, b) => nameOf(a).localeCompare(nameOf(b)));
    const names = [...new Set(members.map(({ zone }) => zone))].sort();
    return (
        <section id="zones">
            <h2>
                Zones <span class="note">requests of the last {RECENT_S} s</span>
            </h2>
            <div class="grid">
                {names.map((name) => {
                    const [tone, text] = summary(topology.zones?.find(({ zone }) => zone === name));
                    return (
                        <article key={name} class={`card zone ${tone}`} data-zone={name}>
                            <div class="row">
                                <h3>{name ? `Zone ${name}` : "No zone"}</h3>
                                {topology.preferred_leader_zones?.includes(name ?? "") && (
                                    <span class="note">preferred</span>
                                )}
                                <span class="note end">{text}</span>
                            </div>
                            <ul>
                                {members
                                    .filter(({ zone }) => zone === name)
                                    .map((member) => (
                                        <MemberRow
                                            key={member.id}
                                            member={member}
                                            isLeader={member === leaderOf(topology)}
                                            traffic={traffic}
                                        />
                                    ))}
                            </ul>
                        </article>
                    );
                })}
            </div>
        </section>
    );
}
