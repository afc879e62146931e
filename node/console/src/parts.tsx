import type { ComponentChildren } from "preact";
import type { Polled } from "./poll";

export type Tone = "good" | "warn" | "bad" | "plain";

export const Badge = ({ tone, children }: { tone: Tone; children: ComponentChildren }) => (
    <span class={`badge ${tone}`}>{children}</span>
);

export const Facts = ({ facts }: { facts: Record<string, ComponentChildren> }) => (
    <dl class="facts">
        {Object.entries(facts).map(([name, value]) => (
            <div key={name}>
                <dt>{name}</dt>
                <dd>{value}</dd>
            </div>
        ))}
    </dl>
);

/** Shows an answer, or why there is none. An error hides the last answer, which may no longer be true. */
export function Answer<A>({ of, children }: { of: Polled<A>; children: (answer: A) => ComponentChildren }) {
    if (of.error?.isDenied) return <p class="note">Only users with the role root see this.</p>;
    if (of.error) return <p class="note">Unknown: {of.error.message}.</p>;
    return of.answer ? <>{children(of.answer)}</> : <p class="note">Loading…</p>;
}
