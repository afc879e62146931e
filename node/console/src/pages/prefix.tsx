// The parts that the pages of keys, of one key and of changes share.

import { type Bytes, fromText, nameText, toText } from "../bytes";
import { clock, time } from "../format";
import { go, link } from "../route";

export const DENIED = "Your roles allow you to read none of these keys.";
const CRUMBS_MAX = 12;
const CRUMB_BYTES_MAX = 80;

export const PartialNote = () => <p class="note notice">Only the keys that your roles allow you to read are shown.</p>;

/** A link for each level of a key or prefix. */
export function Breadcrumbs({ name, page = "keys", params = {} }: { name: Bytes; page?: string; params?: object }) {
    const crumbs = [];
    for (let start = 0; start < name.length;) {
        const end: number = (crumbs.length < CRUMBS_MAX && name.indexOf("/", start) + 1) || name.length;
        const text = nameText(name.slice(start, end), CRUMB_BYTES_MAX);
        const href = link(page, { ...params, prefix: name.slice(0, end) });
        crumbs.push(end < name.length ? <a href={href}>{text}</a> : <span>{text}</span>);
        start = end;
    }
    return (
        <h2 class="crumbs">
            {name ? <a href={link(page, { ...params, prefix: "" })}>All keys</a> : <span>All keys</span>}
            {crumbs}
        </h2>
    );
}

/** Adds the date of its last occurrence to a time of day, so that the link means the same tomorrow. */
function withDate(since: string) {
    if (!/^\d\d?:\d\d(:\d\d)?$/.test(since)) return since;
    const padded = since.replace(/^\d:/, "0$&");
    const isPast = padded <= clock(Date.now());
    return `${time(Date.now() - (isPast ? 0 : 86_400e3)).slice(0, 10)} ${padded}`;
}

export function SinceForm({ prefix, since }: { prefix: Bytes; since?: string }) {
    const submit = (event: SubmitEvent) => {
        event.preventDefault();
        const typed = String(new FormData(event.currentTarget as HTMLFormElement).get("since")).trim();
        go(link("changes", { prefix, since: fromText(withDate(typed || "5m")) }));
    };
    return (
        <form class="since" onSubmit={submit}>
            <label>
                <span class="note">Changed since, in UTC</span>
                <input
                    key={since}
                    name="since"
                    defaultValue={toText(since ?? "")}
                    placeholder="14:31, 5m or revision"
                />
            </label>
            <button>Compare</button>
        </form>
    );
}
