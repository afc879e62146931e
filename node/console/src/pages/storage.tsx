// The space of each member, and the times to which the keys can be restored.

import type { ComponentChildren } from "preact";
import { useMemo } from "preact/hooks";
import type { ArchiveListing, Backup, Base, Int64, Member, Topology } from "../api";
import { ago, count, duration, exactTime, nameOf, number, percent, size, time } from "../format";
import { Answer, Badge, Bar, type Column, Commands, DocLink, Empty, Facts, Section, Table } from "../parts";
import { usePoll, useScan } from "../poll";
import { link } from "../route";

/** As the alert HoldfastQuotaNearlyFull. */
const QUOTA_WARNING_SHARE = 0.8;
const BASES_MAX = 10;
const PREVIEW_AGE_MS = 300_000;

function Space({ member }: { member: Member }) {
    const { state_bytes, quota_bytes, free_bytes } = member.space ?? {};
    const share = number(state_bytes) / number(quota_bytes) || 0;
    const quotaLeft = Math.max(0, number(quota_bytes) - number(state_bytes));
    const isDiskShort = member.health === "low-space" || number(free_bytes) < quotaLeft;
    const tone = share >= 1 ? "bad" : share >= QUOTA_WARNING_SHARE ? "warn" : undefined;
    const facts = { Size: size(state_bytes), Quota: size(quota_bytes), "Free disk": size(free_bytes) };
    return (
        <article class="card" data-member={nameOf(member)}>
            <div class="row">
                <h3>{nameOf(member)}</h3>
                <span class="note">{member.zone && `zone ${member.zone}`}</span>
                {member.space && <span class="end">{percent(share)} of the quota</span>}
            </div>
            {member.space ? (
                <>
                    <Bar share={share} tone={tone} />
                    <Facts facts={facts} />
                    {isDiskShort && (
                        <p class="note footer">
                            <Badge tone="warn">disk</Badge> Fills up before the quota.{" "}
                            <DocLink doc="docs/runbooks/disk-full.md">Runbook</DocLink>
                        </p>
                    )}
                </>
            ) : (
                <Empty>This member has not reported its space.</Empty>
            )}
        </article>
    );
}

interface Period {
    kind: "history" | "archive" | "gap";
    fromMs: number;
    toMs: number;
    revisions?: string;
}

const SOURCES = { history: "Cluster's history", archive: "Archive", gap: "Gap in the archive" };

/** A restore to a time has the writes before it. */
const after = (writtenMs?: Int64) => number(writtenMs) + 1;

/** The listing is loaded once, so the status extends its last range. */
function periods(backup: Backup, { ranges = [] }: ArchiveListing, nowMs: number): Period[] {
    const { unix_s, compact_revision = "1" } = backup.history_start ?? {};
    const archived = ranges.flatMap((range, index): Period[] => {
        const next = ranges[index + 1];
        const isGrowing = !next && backup.is_restorable;
        const toMs = isGrowing ? nowMs - number(backup.lag_ms) : after(range.last_unix_ms);
        const last = isGrowing ? backup.revision : range.last_revision;
        const revisions = last ? `${range.first_revision} to ${last}` : `from ${range.first_revision}`;
        const gap: Period[] = next ? [{ kind: "gap", fromMs: toMs, toMs: after(next.first_unix_ms) }] : [];
        return [{ kind: "archive", fromMs: after(range.first_unix_ms), toMs, revisions }, ...gap];
    });
    if (!unix_s) return archived;
    const revisions = `from ${compact_revision}`;
    return [{ kind: "history", fromMs: number(unix_s) * 1000, toMs: nowMs, revisions }, ...archived];
}

const PERIOD_COLUMNS: Column<Period>[] = [
    { title: "Source", class: "wide", cell: ({ kind }) => <span class={`swatch ${kind}`}>{SOURCES[kind]}</span> },
    { title: "From", class: "double", cell: ({ fromMs }) => exactTime(fromMs) },
    { title: "To", class: "double", cell: ({ toMs }) => exactTime(toMs) },
    { title: "Length", class: "number", cell: ({ fromMs, toMs }) => duration(Math.max(0, toMs - fromMs)) },
    { title: "Revisions", class: "number", cell: ({ revisions }) => revisions ?? "not restorable" },
];

function Timeline({ backup, listing = {}, nowMs }: { backup: Backup; listing?: ArchiveListing; nowMs: number }) {
    const all = periods(backup, listing, nowMs);
    if (!all.length) return <Empty>There is no history yet.</Empty>;
    const baseTimes = listing.bases?.map((base) => number(base.created_unix_ms)) ?? [];
    const startMs = Math.min(nowMs - 1000, ...all.map(({ fromMs }) => fromMs), ...baseTimes);
    const offset = (unixMs: number) => `${Math.min(100, ((unixMs - startMs) / (nowMs - startMs)) * 100)}%`;
    const spans = (...kinds: Period["kind"][]) =>
        all
            .filter(({ kind }) => kinds.includes(kind))
            .map(({ kind, fromMs, toMs }) => (
                <span
                    class={kind}
                    style={{ left: offset(fromMs), width: offset(startMs + toMs - fromMs) }}
                    title={`${SOURCES[kind]}: ${time(fromMs)} to ${time(toMs)}`}
                />
            ));
    return (
        <>
            <div class="timeline">
                <span>Cluster</span>
                <div class="lane">{spans("history")}</div>
                <span>Archive</span>
                <div class="lane">{spans("archive", "gap")}</div>
                <span>Bases</span>
                <div class="lane bases">
                    {baseTimes.map((unixMs) => (
                        <span style={{ left: offset(unixMs) }} title={time(unixMs)} />
                    ))}
                </div>
                <span />
                <div class="axis note">
                    <span>{duration(nowMs - startMs)} ago</span>
                    <span>now</span>
                </div>
            </div>
            <Table rows={all} columns={PERIOD_COLUMNS} empty="" />
        </>
    );
}

const BASE_COLUMNS: Column<Base>[] = [
    { title: "Created", class: "wide", cell: (base) => time(number(base.created_unix_ms)) },
    { title: "Age", class: "number", cell: (base) => ago(number(base.created_unix_ms)) },
    { title: "Revision", class: "number", cell: (base) => base.revision },
    { title: "Size", class: "number", cell: (base) => size(base.bytes) },
    { title: "Member", class: "minor", cell: (base) => base.member_name },
];

/** Lists the bucket, so only once for each visit. */
function Archive({ backup, nowMs }: { backup: Backup; nowMs: number }) {
    const update = useScan<{ listing?: ArchiveListing }>("holdfast/backup/list");
    const { listing } = update.answer ?? {};
    const bases = listing?.bases ?? [];
    const note = listing && `${count(bases.length)} in an archive of ${size(listing.inspection?.bytes)}, newest first`;
    return (
        <>
            <Restorable>
                <Timeline backup={backup} listing={listing} nowMs={nowMs} />
                {!listing && <Answer of={update} loading="Listing the archive…" children={() => null} />}
                {backup.warnings?.map((warning) => (
                    <p class="note footer">{warning}</p>
                ))}
            </Restorable>
            {listing && (
                <Section id="bases" title="Bases" note={note}>
                    <Table rows={bases.slice(-BASES_MAX).reverse()} columns={BASE_COLUMNS} empty="There is none yet." />
                </Section>
            )}
        </>
    );
}

const Restorable = ({ children }: { children: ComponentChildren }) => (
    <Section id="restorable" title="Restorable period" note="in UTC" children={children} />
);

export function StoragePage({ topology }: { topology: Topology }) {
    const members = (topology.members ?? []).toSorted((a, b) => nameOf(a).localeCompare(nameOf(b)));
    const backup = usePoll<Backup>("holdfast/backup", 5000);
    const { answer, error, answeredAt: nowMs = 0 } = backup;
    const compacted = number(answer?.history_start?.compact_revision);
    const hasHistory = number(topology.header?.revision) > compacted;
    // Kept until the next compaction, so that the command does not change while it is copied.
    const revision = useMemo(() => topology.header?.revision, [compacted, hasHistory]);
    const startMs = number(answer?.history_start?.unix_s) * 1000;
    const target = startMs < nowMs - PREVIEW_AGE_MS ? duration(PREVIEW_AGE_MS) : time(startMs);
    const commands = {
        "Preview a restore": startMs > 0 && `holdfastctl restore --all --to '${target}' --dry-run`,
        "Discard the cluster's history": hasHistory && `holdfastctl compaction --physical ${revision}`,
        "Return free space to the disks": "holdfastctl defrag --cluster",
    };
    return (
        <>
            <section id="space">
                <div class="heading">
                    <h2>Space</h2>
                    <a href={link("keys")}>What fills it?</a>
                </div>
                <div class="grid">
                    {members.map((member) => (
                        <Space key={member.id} member={member} />
                    ))}
                </div>
            </section>
            {answer?.url && !error ? (
                <Archive backup={answer} nowMs={nowMs} />
            ) : (
                <Restorable>
                    <Answer of={backup}>
                        {(backup) => (
                            <>
                                <Timeline backup={backup} nowMs={nowMs} />
                                <p class="note footer">
                                    There is no <DocLink doc="docs/operate/backup.md">archive</DocLink>, so earlier
                                    times cannot be restored.
                                </p>
                            </>
                        )}
                    </Answer>
                </Restorable>
            )}
            {answer && <Commands commands={commands} />}
        </>
    );
}
