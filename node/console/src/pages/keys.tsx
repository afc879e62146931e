// What `holdfastctl ls` and `du` print: one level of keys, with their sizes.

import { type Bytes, ctl, fromBase64, nameText } from "../bytes";
import { count, number, size } from "../format";
import type { KeyUsage, Listing, Usage } from "../inspect";
import { Ago, Answer, type Column, Commands, Facts, KeyLink, Pages, Section, Share, Table, Tabs, Who } from "../parts";
import { useScan } from "../poll";
import { link, type Params } from "../route";
import { Breadcrumbs, DENIED, PartialNote, SinceForm } from "./prefix";

const PAGE_ROWS = 100;

const weight = (usage?: KeyUsage) => number(usage?.bytes) + number(usage?.history_bytes);

const ShareBar = ({ usage, total }: { usage: KeyUsage; total?: KeyUsage }) => (
    <Share share={number(usage.bytes) / weight(total)} second={number(usage.history_bytes) / weight(total)} />
);

function Summary({ usage: { total, largest = [] } }: { usage: Usage }) {
    const facts = {
        Keys: count(total?.keys),
        Size: size(total?.bytes),
        History: size(total?.history_bytes),
    };
    return (
        <div class="summary">
            <Facts facts={facts} />
            {largest.length > 0 && (
                <ul id="largest">
                    <li class="note">Largest, at any level</li>
                    {largest.map((usage) => (
                        <li>
                            <KeyLink name={fromBase64(usage.name)} isPrefix={usage.is_prefix} />
                            <span>{size(weight(usage))}</span>
                            <ShareBar usage={usage} total={total} />
                        </li>
                    ))}
                </ul>
            )}
        </div>
    );
}

/** Sizes are unknown until the scan has ended, and for the smallest entries of a large level. */
type Row = KeyUsage & { isMeasured?: boolean };

function rowsByName({ entries = [] }: Listing, usage?: Usage): Row[] {
    const children = new Map(usage?.children?.map((child) => [`${child.is_prefix} ${child.name}`, child]));
    return entries.map(({ name, is_prefix, keys, version }) => {
        const child = children.get(`${is_prefix} ${name}`);
        if (child) return { ...child, isMeasured: true };
        const bytes = version && String(fromBase64(name).length + number(version.value_bytes));
        return { name, is_prefix, keys, bytes, last_author: version?.author };
    });
}

const isDeleted = (row: Row) => row.isMeasured && !row.keys;

/** Deleted keys take space until a compaction, so their row also names who has put them. */
function Authors({ row }: { row: Row }) {
    if (!isDeleted(row)) return row.last_author && <Who author={row.last_author} />;
    return (
        <>
            <Who author={row.deletion_author} />
            {row.last_author && (
                <div class="note">
                    last put by <Who author={row.last_author} />
                </div>
            )}
        </>
    );
}

const columns = (prefix: Bytes, total?: KeyUsage): Column<Row>[] => [
    {
        title: "Name",
        class: "wide",
        cell: (row) => <KeyLink name={fromBase64(row.name)} isPrefix={row.is_prefix} skipped={prefix.length} />,
    },
    {
        title: "Keys",
        class: "number",
        cell: (row) => (isDeleted(row) ? "deleted" : row.is_prefix ? count(row.keys) : 1),
    },
    { title: "Size", class: "number", cell: (row) => (row.bytes ? size(row.bytes) : "–") },
    { title: "History", class: "number", cell: (row) => (row.history_bytes ? size(row.history_bytes) : "–") },
    { title: "Share", class: "bars", cell: (row) => row.isMeasured && <ShareBar usage={row} total={total} /> },
    {
        title: "Last write",
        class: "number",
        cell: (row) => <Ago author={isDeleted(row) ? row.deletion_author : row.last_author} />,
    },
    { title: "By", class: "double", cell: (row) => <Authors row={row} /> },
];

export function KeysPage({ params: { prefix = "", start, order } }: { params: Params }) {
    const request = { prefix: btoa(prefix), serializable: true };
    const listing = useScan<Listing>("holdfast/list", { ...request, start_key: btoa(start ?? ""), limit: PAGE_ROWS });
    const usage = useScan<Usage>("holdfast/usage", request);
    const orders = { "By name": link("keys", { prefix }), "By size": link("keys", { prefix, order: "size" }) };
    const empty = prefix ? `No key begins with ${nameText(prefix)}.` : "The store has no keys.";
    const table = (rows: Row[]) => <Table rows={rows} columns={columns(prefix, usage.answer?.total)} empty={empty} />;
    const byName = (listing: Listing) => (
        <>
            {table(rowsByName(listing, usage.answer))}
            <Pages
                first={start && orders["By name"]}
                next={listing.next_key && link("keys", { prefix, start: fromBase64(listing.next_key) })}
            />
        </>
    );
    const bySize = ({ children = [], omitted_children }: Usage) => {
        const omitted = Math.max(0, children.length - PAGE_ROWS) + number(omitted_children);
        return (
            <>
                {table(children.slice(0, PAGE_ROWS).map((child) => ({ ...child, isMeasured: true })))}
                {omitted > 0 && <p class="note footer">{count(omitted)} smaller ones are not shown.</p>}
            </>
        );
    };
    const commands = prefix && {
        "Limit this prefix": ctl("limits set --prefix=", prefix, "--stored-bytes SIZE"),
        "Delete all its keys": ctl("del --prefix", prefix),
    };
    return (
        <>
            <div class="heading">
                <Breadcrumbs name={prefix} />
                <SinceForm prefix={prefix} />
            </div>
            {listing.answer?.is_partial && <PartialNote />}
            {!usage.error?.isDenied && (
                <section id="usage" class="card">
                    <Answer of={usage} loading="Adding up the sizes…">
                        {(usage) => <Summary usage={usage} />}
                    </Answer>
                </section>
            )}
            <Section
                id="level"
                title="Contents"
                note={listing.answer && `at revision ${listing.answer.revision}; pale bars are history`}
                controls={<Tabs links={orders} current={order ? "By size" : "By name"} />}
            >
                {order ? (
                    <Answer of={usage} denied={DENIED} children={bySize} />
                ) : (
                    <Answer of={listing} denied={DENIED} children={byName} />
                )}
            </Section>
            {commands && listing.answer?.entries && <Commands commands={commands} />}
        </>
    );
}
