import type { Int64, Member } from "./api";

export const number = (value?: Int64 | number) => Number(value ?? 0);

export const count = (value?: Int64 | number) => number(value).toLocaleString("en", { maximumFractionDigits: 1 });

export const counted = (value: number, noun: string) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

export function duration(ms: number) {
    if (ms < 10) return `${count(ms)} ms`;
    if (ms < 1000) return `${Math.round(ms)} ms`;
    if (ms < 120e3) return `${Math.round(ms / 1e3)} s`;
    if (ms < 7200e3) return `${Math.round(ms / 60e3)} min`;
    return ms < 172_800e3 ? `${Math.round(ms / 3600e3)} h` : `${Math.round(ms / 86_400e3)} days`;
}

export const ago = (unixMs: number) => `${duration(Math.max(1000, Date.now() - unixMs))} ago`;

/** In UTC, as in the logs. */
export const time = (unixMs: number) => new Date(unixMs).toISOString().slice(0, 19).replace("T", " ");

export function size(bytes?: Int64 | number) {
    const power = Math.floor(Math.log2(Math.max(1, number(bytes))) / 10);
    return `${count(number(bytes) / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export const clock = (unixMs: number) => time(unixMs).slice(11);

export const percent = (share: number) => (share > 0 && share < 0.01 ? "<1 %" : `${Math.round(share * 100)} %`);

/** As holdfastctl prints and parses it. */
export const leaseId = (id: Int64) => BigInt(id).toString(16).padStart(16, "0");

/** A member has no name before its first start. */
export const nameOf = (member: Member) => member.name ?? BigInt(member.id).toString(16);

/** Turns `READ_REPLICA` into `read replica`. */
export const words = (constant: string) => constant.toLowerCase().replaceAll("_", " ");
