import type { Int64, Member } from "./api";

export const number = (value?: Int64 | number) => Number(value ?? 0);

export const count = (value?: Int64 | number) => number(value).toLocaleString("en", { maximumFractionDigits: 1 });

export const counted = (value: number, noun: string) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** Without separators of thousands, which holdfastctl does not accept. */
const decimal = (value: number) => Number(value.toFixed(1));

/** The largest unit that fits, and the next. The rest is cut off, so that a time that is left is never too long. */
export function duration(ms: number) {
    if (ms < 1000) return `${ms < 10 ? decimal(ms) : Math.round(ms)} ms`;
    if (ms < 10e3) return `${Math.floor(ms / 100) / 10} s`;
    const amounts = { d: ms / 86_400e3, h: (ms / 3600e3) % 24, min: (ms / 60e3) % 60, s: (ms / 1000) % 60 };
    const parts = Object.entries(amounts).map(([unit, amount]) => amount >= 1 && `${Math.floor(amount)} ${unit}`);
    const largest = parts.findIndex(Boolean);
    return parts
        .slice(largest, largest + 2)
        .filter(Boolean)
        .join(" ");
}

/** In whole seconds, and at least one. */
export const age = (ms: number) => duration(Math.max(1000, ms - (ms % 1000)));

export const ago = (unixMs: number) => `${age(Date.now() - unixMs)} ago`;

/** With its milliseconds, if it has any. With the `Z`, holdfastctl reads it as the same time in every time zone. */
export const exactTime = (unixMs: number) => new Date(unixMs).toISOString().replace("T", " ").replace(".000", "");

/** In UTC, as in the logs. */
export const time = (unixMs: number) => exactTime(unixMs - (unixMs % 1000));

export function size(bytes?: Int64 | number) {
    const power = Math.floor(Math.log2(Math.max(1, number(bytes))) / 10);
    return `${decimal(number(bytes) / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power]}`;
}

export const clock = (unixMs: number) => time(unixMs).slice(11, 19);

export const percent = (share: number) => (share > 0 && share < 0.01 ? "<1 %" : `${Math.round(share * 100)} %`);

/** As holdfastctl prints and parses it. */
export const leaseId = (id: Int64) => BigInt(id).toString(16).padStart(16, "0");

/** A member has no name before its first start. */
export const nameOf = (member: Member) => member.name ?? BigInt(member.id).toString(16);

/** Turns `READ_REPLICA` into `read replica`. */
export const words = (constant: string) => constant.toLowerCase().replaceAll("_", " ");
