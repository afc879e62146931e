// Keys and values are bytes from untrusted users. These functions turn them into text of a limited length.

/** One character for each byte, as `atob` returns them. */
export type Bytes = string;

const NAME_BYTES_MAX = 160;
const ARGUMENT_BYTES_MAX = 1024;
const HEX_ROW_BYTES = 16;
const JSON_DEPTH_MAX = 16;
/** Characters that are invisible, or change the direction of the text. */
const INVISIBLE = /[\p{Cc}\p{Zl}\p{Zp}]|(?=\p{Default_Ignorable_Code_Point})\p{Cf}/u;
/** Emoji, and scripts such as Arabic and Devanagari. In the scripts left out, a joiner only disguises a name. */
const JOINABLE = /(?![\p{ASCII}\p{sc=Latin}\p{sc=Greek}\p{sc=Cyrillic}])[\p{L}\p{M}\p{N}\p{Emoji}]/u;
/** The two joiners, and the marks that give punctuation a direction. */
const JOINER = /[\u200c-\u200f\u061c]/u;
/** The flag of a region, such as Scotland. */
const FLAG = /\u{1f3f4}[\u{e0020}-\u{e007e}]{1,6}\u{e007f}/u;
/** The invisible characters that are part of a spelling. */
const SPELLING = `${FLAG.source}|${JOINER.source}(?:(?<=${JOINABLE.source}.)|(?=${JOINABLE.source}))`;
const SPELLING_OR_INVISIBLE = new RegExp(`(${SPELLING})|${INVISIBLE.source}`, "gu");

export const fromBase64 = (field?: string): Bytes => atob(field ?? "");

export const fromText = (text: string): Bytes =>
    Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

export const hexByte = (byte: string) => byte.charCodeAt(0).toString(16).padStart(2, "0");

const escapeBytes = (bytes: Bytes) => bytes.replace(/[^ -~]/g, (byte) => `\\x${hexByte(byte)}`);

/** Absent unless the bytes are UTF-8. The cut after `bytesMax` may split a character, which is then left out. */
export function toText(bytes: Bytes, bytesMax = bytes.length) {
    const array = new Uint8Array(Math.min(bytes.length, bytesMax)).map((_, index) => bytes.charCodeAt(index));
    try {
        const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
        return decoder.decode(array, { stream: bytes.length > bytesMax });
    } catch {
        return undefined;
    }
}

/** Shows invisible characters as `\xNN`, except those in `kept`, and those that are part of the spelling. */
export const printable = (text: string, kept = "") =>
    text.replace(SPELLING_OR_INVISIBLE, (found, spelling) =>
        spelling || kept.includes(found) ? found : escapeBytes(fromText(found)),
    );

/** A key or a prefix, on one line. */
export function nameText(name: Bytes, bytesMax = NAME_BYTES_MAX) {
    const text = printable(toText(name, bytesMax) ?? escapeBytes(name.slice(0, bytesMax)));
    return name.length > bytesMax ? `${text}…` : text;
}

/** The start of a value, with its lines. */
export function valueText(value: Bytes, bytesMax = value.length) {
    const text = toText(value, bytesMax);
    return text === undefined ? escapeBytes(value.slice(0, bytesMax)) : printable(text, "\n\t");
}

export const isText = (value: Bytes) => !/[\0-\x08\x0e-\x1a]/.test(value) && toText(value) !== undefined;

export function hexDump(value: Bytes) {
    const rows = [];
    for (let offset = 0; offset < value.length; offset += HEX_ROW_BYTES) {
        const row = value.slice(offset, offset + HEX_ROW_BYTES);
        const digits = Array.from(row, hexByte).join(" ");
        const characters = row.replace(/[^ -~]/g, ".");
        rows.push(`${offset.toString(16).padStart(6, "0")}  ${digits.padEnd(HEX_ROW_BYTES * 3)} ${characters}`);
    }
    return rows.join("\n");
}

/** Absent unless the value is a JSON object or array. Only changes white space, as parsing would round large numbers. */
export function indentedJson(value: Bytes) {
    const text = /^\s*[[{]/.test(value) ? toText(value) : undefined;
    if (text === undefined) return undefined;
    try {
        JSON.parse(text);
    } catch {
        return undefined;
    }
    let depth = 0;
    const newLine = () => `\n${"  ".repeat(Math.min(depth, JSON_DEPTH_MAX))}`;
    const indented = text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
        if (token === "{" || token === "[") return (depth++, token + newLine());
        if (token === "}" || token === "]") return (depth--, newLine() + token);
        if (token === ",") return token + newLine();
        if (token === ":") return ": ";
        return token.startsWith('"') ? token : token.replace(/\s/g, "");
    });
    return printable(indented, "\n");
}

/** For bash and zsh. */
function shellWord(bytes: Bytes) {
    if (/^[\w/.:,@+-]+$/.test(bytes)) return bytes;
    const text = toText(bytes);
    if (text !== undefined && text === printable(text)) return `'${text.replaceAll("'", "'\\''")}'`;
    return `$'${bytes.replace(/[^ -~]|['\\!]/g, (byte) => `\\x${hexByte(byte)}`)}'`;
}

/**
 * A command with one untrusted argument, which is the value of an option if `start` ends with `=`. Absent if the
 * argument is too long to show, or has a zero byte, which no shell can pass.
 */
export function ctl(start: string, argument: Bytes, end = "") {
    if (argument.length > ARGUMENT_BYTES_MAX || argument.includes("\0")) return undefined;
    const separator = start.endsWith("=") ? "" : argument.startsWith("-") ? " -- " : " ";
    return `holdfastctl ${start}${separator}${shellWord(argument)} ${end}`.trimEnd();
}
