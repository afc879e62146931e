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

export function useRoute() {
    const [hash, setHash] = useState(location.hash);
    useEffect(() => {
        const update = () => (setHash(location.hash), scrollTo(0, 0));
        addEventListener("hashchange", update);
        setHash(location.hash);
        return () => removeEventListener("hashchange", update);
    }, []);
    const [, page = "", query = "", anchor = ""] = /^#\/([^?#]*)\??([^#]*)#?(.*)/.exec(hash) ?? [];
    const pairs = Array.from(query.matchAll(/(\w+)=([^&]*)/g), ([, name, value = ""]) => [name, decode(value)]);
    return { page, params: Object.fromEntries(pairs) as Params, anchor };
}
