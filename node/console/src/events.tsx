import { useState } from "preact/hooks";
import type { Events, JournalEvent } from "./api";
import { number, time } from "./format";
import { Answer, Badge } from "./parts";
import { usePoll } from "./poll";

const [FEW, MANY] = [12, 200];
const TONES = { info: "plain", warn: "warn", error: "bad" } as const;

/** Members also appear by name, and problems have their own link. */
const isShown = ({ name }: { name: string }) => !name.endsWith("_id") && name !== "doc";

const Row = ({ event }: { event: JournalEvent }) => (
    <li>
        <time class="note">{time(number(event.unix_ms))}</time>
        <span>{event.member}</span>
        <Badge tone={TONES[event.level]}>{event.kind}</Badge>
        <p>
            {event.message}{" "}
            <span class="note">
                {event.fields
                    ?.filter(isShown)
                    .map(({ name, value = "" }) => `${name}=${value}`)
                    .join(" ")}
            </span>
        </p>
    </li>
);

export function Journal() {
    const [limit, setLimit] = useState(FEW);
    const journal = usePoll<Events>("holdfast/events", 3000, { limit });
    return (
        <section id="events">
            <h2>
                Events <span class="note">newest first, in UTC</span>
            </h2>
            <div class="card">
                <Answer of={journal}>
                    {({ events = [], silent_members }) => (
                        <>
                            {silent_members && (
                                <p class="note">The newest events of {silent_members.join(", ")} may be missing.</p>
                            )}
                            <ul>
                                {events.toReversed().map((event) => (
                                    <Row key={event.id} event={event} />
                                ))}
                            </ul>
                            {events.length === FEW && <button onClick={() => setLimit(MANY)}>Show more</button>}
                        </>
                    )}
                </Answer>
            </div>
        </section>
    );
}
