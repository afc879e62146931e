import type { ComponentChildren } from "preact";
import { type Bytes, nameText, printable } from "./bytes";
import { ago, number, percent, time } from "./format";
import type { Author } from "./inspect";
import type { Polled } from "./poll";
import { entryLink } from "./route";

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

export const Empty = ({ children }: { children: ComponentChildren }) => <p class="note empty">{children}</p>;

interface AnswerProps<A> {
    of: Polled<A>;
    loading?: string;
    denied?: string;
    children: (answer: A) => ComponentChildren;
}

/** Shows an answer, or why there is none. An error hides the last answer, which may no longer be true. */
export function Answer<A>({ of, loading = "Loading…", denied, children }: AnswerProps<A>) {
    if (of.error?.isDenied)
        return <Empty>{denied ?? "Only users with the role holdfast:monitor or root see this."}</Empty>;
    if (of.error) return <Empty>Unknown: {of.error.message}.</Empty>;
    return of.answer ? <>{children(of.answer)}</> : <Empty>{loading}</Empty>;
}

interface SectionProps {
    id: string;
    title: string;
    note?: string;
    controls?: ComponentChildren;
    children: ComponentChildren;
}

export const Section = ({ id, title, note, controls, children }: SectionProps) => (
    <section id={id}>
        <div class="heading">
            <h2>
                {title} <span class="note">{note}</span>
            </h2>
            {controls}
        </div>
        <div class="card">{children}</div>
    </section>
);

export interface Column<Row> {
    title: string;
    /** `wide` takes the spare width. On a phone, `double` takes two of the three columns, and `minor` is left out. */
    class?: "number" | "wide" | "double" | "minor" | "number minor" | "bars";
    cell: (row: Row) => ComponentChildren;
}

/** On a phone, each row is a block with the first cell as its title. */
export function Table<Row>({ rows, columns, empty }: { rows?: Row[]; columns: Column<Row>[]; empty: string }) {
    if (!rows?.length) return <Empty>{empty}</Empty>;
    return (
        <table class="rows">
            <thead>
                <tr>
                    {columns.map((column) => (
                        <th class={column.class}>{column.title}</th>
                    ))}
                </tr>
            </thead>
            <tbody>
                {rows.map((row) => (
                    <tr>
                        {columns.map((column) => (
                            <td class={column.class} data-title={column.title}>
                                {column.cell(row)}
                            </td>
                        ))}
                    </tr>
                ))}
            </tbody>
        </table>
    );
}

/** Both parts are shares of the whole width. The second is paler. */
export const Bar = ({ share, second = 0, tone }: { share: number; second?: number; tone?: Tone }) => (
    <span class={`bar ${tone ?? "accent"}`} aria-hidden="true">
        <span style={{ width: `${(share || 0) * 100}%` }} />
        <span style={{ width: `${(second || 0) * 100}%` }} />
    </span>
);

export const Share = ({ share, second = 0 }: { share: number; second?: number }) => (
    <span class="share">
        <Bar share={share} second={second} />
        <span class="note">{percent(share + second || 0)}</span>
    </span>
);

/** Links, by their text, of which one leads to the current page. */
export const Tabs = ({ links, current }: { links: Record<string, string>; current: string }) => (
    <span class="tabs">
        {Object.entries(links).map(([text, href]) => (
            <a href={href} aria-current={text === current}>
                {text}
            </a>
        ))}
    </span>
);

export const Pages = ({ first, next }: { first?: string; next?: string }) =>
    first || next ? (
        <p class="row footer">
            {first && <a href={first}>« First page</a>}
            {next && (
                <a class="end" href={next}>
                    Next page »
                </a>
            )}
        </p>
    ) : null;

/** Leaves out the first `skipped` bytes of the name, unless they are all of it. */
export const KeyLink = ({ name, isPrefix, skipped = 0 }: { name: Bytes; isPrefix?: boolean; skipped?: number }) => (
    <a class={isPrefix ? "name prefix" : "name"} href={entryLink(name, isPrefix)}>
        {nameText(name.slice(skipped) || name)}
    </a>
);

export const DocLink = ({ doc, children }: { doc: string; children?: ComponentChildren }) => (
    <a href={`#/${doc}`}>{children ?? doc}</a>
);

/** The console changes nothing. This lists the commands that do, by their purpose. */
export function Commands({ commands }: { commands: Record<string, string | false | undefined> }) {
    const available = Object.entries(commands).filter(([, command]) => command);
    if (!available.length) return null;
    return (
        <Section id="commands" title="Commands" note="the console changes nothing">
            <dl class="commands">
                {available.map(([purpose, command]) => (
                    <>
                        <dt>{purpose}</dt>
                        <dd>
                            <code>{command}</code>
                        </dd>
                    </>
                ))}
            </dl>
        </Section>
    );
}

export const User = ({ name }: { name?: string }) =>
    name ? (
        <span class="user" title={printable(name)}>
            {printable(name)}
        </span>
    ) : null;

export function Who({ author }: { author?: Author }) {
    if (!author) return <span class="note">not recorded</span>;
    if (author.cause === "LEASE_EXPIRED") return <span>lease expired</span>;
    return (
        <span>
            {author.cause === "LEASE_REVOKED" && "lease revoked by "}
            <User name={author.user} /> <span class={author.user && "note"}>{author.address}</span>
        </span>
    );
}

export const Ago = ({ author }: { author?: Author }) =>
    author ? <time title={time(number(author.unix_ms))}>{ago(number(author.unix_ms))}</time> : <>–</>;
