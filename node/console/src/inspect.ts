// The messages of proto/holdfast/inspect.proto, in the form that api.ts describes.

import type { Int64 } from "./api";

type Base64 = string;

export interface Author {
    unix_ms?: Int64;
    user?: string;
    address?: string;
    cause?: "LEASE_EXPIRED" | "LEASE_REVOKED";
}

export interface KeyVersion {
    kv: { key: Base64; mod_revision: Int64; create_revision?: Int64; version?: Int64; lease?: Int64; value?: Base64 };
    is_deletion?: boolean;
    value_bytes?: Int64;
    author?: Author;
}

export interface HistoryStart {
    compact_revision?: Int64;
    unix_s?: Int64;
}

export interface FoundRevision {
    revision: Int64;
    start?: HistoryStart;
}

export interface Listing {
    revision?: Int64;
    entries?: { name?: Base64; is_prefix?: boolean; keys?: Int64; version?: KeyVersion }[];
    next_key?: Base64;
    is_partial?: boolean;
}

export interface KeyUsage {
    name?: Base64;
    is_prefix?: boolean;
    keys?: Int64;
    bytes?: Int64;
    history_bytes?: Int64;
    last_author?: Author;
    deletion_author?: Author;
}

export interface Usage {
    total?: KeyUsage;
    children?: KeyUsage[];
    omitted_children?: Int64;
    largest?: KeyUsage[];
}

export interface History {
    header?: { revision?: Int64 };
    versions?: KeyVersion[];
    more?: boolean;
    start?: HistoryStart;
}

export interface KeyChange {
    before?: KeyVersion;
    after: KeyVersion;
    writes?: Int64;
    is_value_equal?: boolean;
}

export interface Diff {
    changes?: KeyChange[];
    next_key?: Base64;
    to_revision?: Int64;
    is_partial?: boolean;
}

export interface LockKey {
    key?: Base64;
    token?: Int64;
    lease?: Int64;
    author?: Author;
    age_ms?: Int64;
    value?: Base64;
    remaining_s?: Int64;
}

export interface LockQueue {
    name?: Base64;
    is_election?: boolean;
    holder: LockKey;
    is_holder_foreign?: boolean;
    waiters?: LockKey[];
    waiter_count?: Int64;
}

export interface Locks {
    locks?: LockQueue[];
    more?: boolean;
}

export interface Lease {
    id: Int64;
    owner?: Author;
    granted_s?: Int64;
    remaining_s?: Int64;
    key_count?: Int64;
    keys?: Base64[];
}

export interface Leases {
    leases?: Lease[];
    next_id?: Int64;
}

export interface LoadRow {
    name?: Base64;
    is_prefix?: boolean;
    requests?: Int64;
    bytes?: Int64;
    time_us?: Int64;
    top_method?: string;
    top_user?: string;
    top_client?: string;
    steps?: Int64[];
}

export interface SampledCall {
    unix_s?: Int64;
    member?: string;
    method?: string;
    user?: string;
    client?: string;
    key?: Base64;
    bytes?: Int64;
    time_us?: Int64;
}

export interface LaggingWatcher {
    member?: string;
    user?: string;
    address?: string;
    key?: Base64;
    lag_revisions?: Int64;
}

export interface Load {
    from_unix_s: Int64;
    to_unix_s: Int64;
    step_s: number;
    total?: LoadRow;
    prefixes?: LoadRow[];
    users?: LoadRow[];
    clients?: LoadRow[];
    lagging_watchers?: LaggingWatcher[];
    slowest?: SampledCall[];
    silent_members?: string[];
    is_partial?: boolean;
}
