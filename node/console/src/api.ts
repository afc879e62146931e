// The JSON API of the member that served the page. The messages are those of proto/holdfast: 64-bit numbers are
// strings, and fields with a default value are absent.

import type { HistoryStart } from "./inspect";

export type Int64 = string;

export interface Member {
    id: Int64;
    name?: string;
    zone?: string;
    role?: "LEADER" | "FOLLOWER" | "LEARNER" | "JOINING";
    member_role?: "WITNESS" | "STANDBY" | "READ_REPLICA";
    health?: string;
    lag_entries?: Int64;
    version?: string;
    client_urls?: string[];
    space?: { state_bytes?: Int64; quota_bytes?: Int64; free_bytes?: Int64 };
}

export interface Zone {
    zone?: string;
    voters?: number;
    voters_up?: number;
    has_quorum_without_zone?: boolean;
}

export interface Problem {
    text: string;
    member_id?: Int64;
    age_ms?: Int64;
    command: string;
    doc: string;
}

export interface ReplicatedCluster {
    id?: Int64;
    name?: string;
    archive_url?: string;
}

export interface Secondary {
    cluster?: ReplicatedCluster;
    reported_unix_ms?: Int64;
    lag_ms?: Int64;
    delay_ms?: Int64;
    revision?: Int64;
    problem?: string;
}

export interface Replication {
    /** Absent on a primary. */
    role?: "SECONDARY" | "SUPERSEDED";
    primary?: ReplicatedCluster;
    successor?: ReplicatedCluster;
    epoch?: Int64;
    delay_ms?: Int64;
    lag_ms?: Int64;
    lag_revisions?: Int64;
    is_seeding?: boolean;
    secondaries?: Secondary[];
    comparison?: { unix_ms?: Int64; revision?: Int64; is_equal?: boolean };
}

export interface Topology {
    header?: { member_id?: Int64; revision?: Int64 };
    members?: Member[];
    zones?: Zone[];
    availability?: "AVAILABLE" | "READ_ONLY" | "NO_LEADER" | "NO_QUORUM";
    has_read_quorum?: boolean;
    tolerates_any_zone_loss?: boolean;
    voters?: number;
    voters_up?: number;
    quorum?: number;
    spare_voters?: number;
    problems?: Problem[];
    alarms?: string[];
    preferred_leader_zones?: string[];
    replication?: Replication;
    migration_phase?: string;
    is_migration_stalled?: boolean;
    history_without_archive?: HistoryStart;
    user?: string;
    switched_off?: "SWITCHED_OFF_SOME_WRITES" | "SWITCHED_OFF_ALL_WRITES" | "SWITCHED_OFF_ALL_WRITES_AND_READS";
}

export interface Sample {
    unix_s: Int64;
    requests?: Int64;
    errors?: Int64;
    rejected?: Int64;
    p99_us?: number;
}

export interface Traffic {
    from_unix_s: Int64;
    to_unix_s: Int64;
    step_s: number;
    members?: { id: Int64; samples?: Sample[] }[];
}

export interface JournalEvent {
    id: Int64;
    unix_ms: Int64;
    member: string;
    kind: string;
    level: "info" | "warn" | "error";
    message: string;
    fields?: { name: string; value?: string }[];
}

export interface Events {
    events?: JournalEvent[];
    silent_members?: string[];
}

export interface Scrub {
    result?: { finished_unix_s: Int64; bytes?: Int64; members?: { name?: string; result?: string }[] };
    silent_members?: string[];
}

export interface Base {
    created_unix_ms: Int64;
    revision?: Int64;
    bytes?: Int64;
    member_name?: string;
}

export interface RestorableRange {
    first_revision?: Int64;
    first_unix_ms?: Int64;
    last_revision?: Int64;
    last_unix_ms?: Int64;
}

export interface ArchiveListing {
    bases?: Base[];
    ranges?: RestorableRange[];
    inspection?: { bytes?: Int64 };
}

export interface Backup {
    url?: string;
    is_restorable?: boolean;
    revision?: Int64;
    lag_ms?: Int64;
    base?: Base;
    history_start?: HistoryStart;
    warnings?: string[];
    last_drill?: {
        started_unix_ms: Int64;
        has_passed?: boolean;
        restores?: { recovery_time_ms?: Int64; keys?: Int64 }[];
        problems?: string[];
    };
}

/** Without a leader, the member waits for five seconds before it rejects a user. */
const TIMEOUT_MS = 7000;
const STREAMS = ["holdfast/backup/list"];
const TOKEN = "holdfast-token";
const INVALID_ARGUMENT = 3;
const DEADLINE_EXCEEDED = 4;
const PERMISSION_DENIED = 7;
const OUT_OF_RANGE = 11;
const UNAVAILABLE = 14;
const UNAUTHENTICATED = 16;

export class ApiError extends Error {
    /** `code` is a gRPC code. It is absent if the member's API did not answer. */
    constructor(
        message: string,
        readonly code?: number,
    ) {
        super(message);
    }

    /** As etcd does, the member rejects a request without a token as an invalid argument. */
    get needsLogin() {
        return this.code === UNAUTHENTICATED || /user name is empty|revision of auth store is old/.test(this.message);
    }

    get isDenied() {
        return this.code === PERMISSION_DENIED;
    }

    get isOutOfRange() {
        return this.code === OUT_OF_RANGE;
    }

    get isInvalid() {
        return this.code === INVALID_ARGUMENT && !this.needsLogin;
    }

    /** The member has answered, but could not do the work in time, as without a quorum. */
    get isUnavailable() {
        return this.code === DEADLINE_EXCEEDED || this.code === UNAVAILABLE;
    }
}

interface CallOptions {
    metadata?: object;
    signal?: AbortSignal;
    timeoutMs?: number;
}

/** A relative `url` also works behind a proxy that adds a prefix. Of a stream, returns the last message. */
async function fetchJson(url: string, init: RequestInit, options: CallOptions) {
    const timeout = AbortSignal.timeout(options.timeoutMs ?? TIMEOUT_MS);
    const signal = AbortSignal.any([timeout, options.signal ?? timeout]);
    let response, lines, answer;
    try {
        response = await fetch(url, { ...init, signal });
        lines = (await response.text()).trimEnd();
        answer = JSON.parse(lines.slice(lines.lastIndexOf("\n") + 1));
    } catch {
        // The rules for origins and host names reject a request in plain text.
        const isText = response?.headers.get("content-type")?.startsWith("text/plain");
        throw new ApiError((isText && lines) || "the member does not answer");
    }
    const error = answer.error?.message ? answer.error : response.ok ? undefined : answer;
    if (error) throw new ApiError(error.message ?? response.statusText, error.code);
    return answer;
}

export async function call<Answer>(path: string, request: object = {}, options: CallOptions = {}): Promise<Answer> {
    const token = sessionStorage.getItem(TOKEN);
    const headers = { ...options.metadata, ...(token && { authorization: token }) };
    const answer = await fetchJson(`v3/${path}`, { method: "POST", body: JSON.stringify(request), headers }, options);
    return STREAMS.includes(path) ? answer.result : answer;
}

export type Point = { revision: Int64 } | { unix_ms: number };

/** The member parses a time or a revision, so that the console accepts what holdfastctl does. */
export const parsePoint = (text: string, signal: AbortSignal): Promise<Point> =>
    fetchJson("console/point", { method: "POST", body: text }, { signal });

/** Keeps the token until the tab is closed, and never keeps the password. */
export async function logIn(name: string, password: string) {
    logOut();
    // Without a leader, the member answers after half of this time.
    const metadata = { "grpc-timeout": "5S" };
    const { token } = await call<{ token: string }>("auth/authenticate", { name, password }, { metadata });
    sessionStorage.setItem(TOKEN, token);
}

export const logOut = () => sessionStorage.removeItem(TOKEN);
export const isLoggedIn = () => sessionStorage.getItem(TOKEN) !== null;
