// The address of a page is in the fragment of the URL: `#/keys?prefix=app/`, or `#/docs/operate/tls.md#anchor`.

import { useEffect, useState } from "preact/hooks";
import { type Bytes, hexByte } from "./bytes";

/** Bytes, because URLSearchParams cannot hold a key that is not UTF-8. */
export type Params = Record<string, Bytes | undefined>;

const encode = (bytes: Bytes) => bytes.replace(/[^\w/.:~-]/g, (byte) => `%${hexByte(byte)}`);
const decode = (text: string) => text.replace(/%([\da-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16)));

export function link(page: string, params: Params = {}) {
    const pairs = Object.entries(params).flatMap(([name, value]) => (value ? [`${name}=${encode(value)}`] : []));
    return `#/${page}${pairs.length ? "?" : ""}${pairs.join("&")}`;
}

export const entryLink = (name: Bytes, isPrefix?: boolean) =>
    isPrefix ? link("keys", { prefix: name }) : link("key", { name });

/** Also if `href` is the current address, for which the browser would do nothing. */
export function go(href: string) {
    const before = location.href;
    location.hash = href;
    if (location.href === before) dispatchEvent(new HashChangeEvent("hashchange"));
}

function revisit({ target }: MouseEvent) {
    if ((target as Element).closest("a")?.href === location.href) go(location.hash);
}

/** `visit` counts the requests for a page, also those for the current one. */
export function useRoute() {
    const [{ hash, visit }, setRoute] = useState({ hash: location.hash, visit: 0 });
    useEffect(() => {
        const update = (event?: HashChangeEvent) => {
            setRoute(({ visit }) => ({ hash: location.hash, visit: visit + 1 }));
            if (event?.oldURL !== event?.newURL) scrollTo(0, 0);
        };
        const listening = new AbortController();
        addEventListener("hashchange", update, { signal: listening.signal });
        addEventListener("click", revisit, { signal: listening.signal });
        if (location.hash !== hash) update();
        return () => listening.abort();
    }, []);
    const [, page = "", query = "", anchor = ""] = /^#\/([^?#]*)\??([^#]*)#?(.*)/.exec(hash) ?? [];
    const pairs = Array.from(query.matchAll(/(\w+)=([^&]*)/g), ([, name, value = ""]) => [name, decode(value)]);
    return { page, params: Object.fromEntries(pairs) as Params, anchor, visit };
}
