import { useState } from "preact/hooks";
import type { Events, JournalEvent } from "./api";
import { number, time } from "./format";
import { Answer, Badge, DocLink, Section } from "./parts";
import { usePoll } from "./poll";

const EVENTS_MAX = 200;
const FIRST_ROWS = 12;
/** Members record one incident within this time. As in `holdfastctl events`. */
const MERGE_WINDOW_MS = 5000;
const TONES = { info: "plain", warn: "warn", error: "bad" } as const;

interface Merged {
    /** The oldest one. */
    event: JournalEvent;
    members: string[];
}

/** Members also appear by name, and the runbook is a link. */
const details = ({ fields = [] }: JournalEvent) =>
    fields
        .filter(({ name }) => !name.endsWith("_id") && name !== "doc")
        .map(({ name, value = "" }) => `${name}=${value}`)
        .join(" ");

/** Merges equal events of different members. A repetition on one member starts a new row. */
function merge(events: JournalEvent[]) {
    const rows: Merged[] = [];
    const newest = new Map<string, Merged>();
    for (const event of events) {
        const content = JSON.stringify([event.kind, event.level, event.message, details(event)]);
        const row = newest.get(content);
        const isRecent = row && number(event.unix_ms) - number(row.event.unix_ms) <= MERGE_WINDOW_MS;
        if (isRecent && !row.members.includes(event.member)) {
            row.members.push(event.member);
        } else {
            const added = { event, members: [event.member] };
            rows.push(added);
            newest.set(content, added);
        }
    }
    return rows;
}

function Row({ event, members }: Merged) {
    const doc = event.fields?.find(({ name }) => name === "doc")?.value;
    return (
        <li>
            <time class="note">{time(number(event.unix_ms))}</time>
            <span>{members.toSorted().join(", ")}</span>
            <Badge tone={TONES[event.level]}>{event.kind}</Badge>
            <p>
                {event.message}{" "}
                <span class="note">
                    {details(event)} {doc && <DocLink doc={doc}>runbook</DocLink>}
                </span>
            </p>
        </li>
    );
}

export function Journal() {
    const [rowsMax, setRowsMax] = useState(FIRST_ROWS);
    const journal = usePoll<Events>("holdfast/events", 3000, { limit: EVENTS_MAX });
    const rows = merge(journal.answer?.events ?? []).reverse();
    return (
        <Section id="events" title="Events" note="newest first, in UTC">
            <Answer of={journal}>
                {({ silent_members }) => (
                    <>
                        {silent_members && (
                            <p class="note">The newest events of {silent_members.join(", ")} may be missing.</p>
                        )}
                        <ul>
                            {rows.slice(0, rowsMax).map((row) => (
                                <Row key={row.event.id} {...row} />
                            ))}
                        </ul>
                        {rows.length > rowsMax && <button onClick={() => setRowsMax(EVENTS_MAX)}>Show more</button>}
                    </>
                )}
            </Answer>
        </Section>
    );
}
