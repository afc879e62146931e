//! The on-disk format of the state.
//!
//! Integers are big-endian in keys, so that they sort, and little-endian in values. `key` is the user's key. `rev` (16
//! bytes) is the main revision (u64) and the position within it (u64), for the events of one transaction. It is
//! big-endian in values too, where it is a key of History.
//!
//! ```text
//! column     key                          value
//! --------   --------------------------   ---------------------------------------------------------------
//! Current    key                          mod rev (16) | create revision i64 | version i64 | lease i64
//! History    rev                          kind u8 (0 put, 1 delete) | create revision i64 | version i64 |
//!                                         lease i64 | replaced rev (16) | checksum u32 | key length u32 | key | value
//!                                         level 5: kind + 2, and before the key: author length u8 | author
//! Versions   escaped key | rev            kind u8 | create revision i64 | version i64 | lease i64 | checksum u32
//!                                         level 5: then value length u32
//! Lease      lease id u64                 granted TTL in seconds i64
//!                                         level 5: then, if it has either, remaining ms u64 (all ones: none) | author
//! LeaseKey   lease id u64 | key           empty
//! Meta       a name, see below            see below
//! Auth       "state"                      enabled u8 | auth revision u64 | token secret (32, none while disabled)
//! Auth       "user/" name                 credential revision u64 | encoded authpb.User
//! Auth       "role/" name                 encoded authpb.Role
//! Times      Unix second u64              the revision when that second began, i64 (feature level 2)
//! Idempotency  see `state/idempotency/rows.rs` (feature level 3)
//! ```
//!
//! `escaped key`: 0x00 becomes 0x00 0xFF, and 0x00 0x01 ends the key. So rows sort by key, and are never mixed with
//! those of a longer key.
//!
//! Current refers to the value in History, where it is stored once. Only compaction removes History rows. `checksum` is
//! [`holdfast_base::types::value_checksum`], from the request that wrote the value. `replaced rev` is the live version
//! that the event replaced, or 0: watchers get the previous value from it, and compaction finds garbage with it. Lease
//! 0 is none; deletions have 0 for create revision, version and lease. Versions repeats History without values, to
//! list, count and hash old revisions quickly. `mvcc/author.rs` has the layout of an author.
//!
//! ```text
//! Meta name     value
//! -----------   ----------------------------------------------------------------
//! format        version of this format, u32: 1
//! applied       term u64 | index u64 of the last applied log entry
//! membership    term u64 | index u64 | encoded holdfast.peer.v1.Membership
//! revisions     i64, the newest revision | i64, the revision before which history is logically removed; the second is
//!               absent if never compacted
//! swept         i64, the compaction that GC works on | rev of the event that it checks next; GC is done when that is
//!               past the compaction (this row is local to a member, all others are equal on all members)
//! stamped       u64, Unix milliseconds of the newest applied entry
//! alarm/KIND/ID empty; KIND is the alarm's number as u8, ID the member's as u64
//! policy...     see `policy/mod.rs` (feature level 3)
//! replication   encoded holdfast.log.v1.Replication; see `state/replication/mod.rs` (feature level 5)
//! ```

/// Each column is a column family in RocksDB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Column {
    /// The newest version of each live key.
    Current,
    /// Every event, by revision.
    History,
    /// Every event, by key.
    Versions,
    /// Leases that exist.
    Lease,
    /// The keys attached to each lease.
    LeaseKey,
    /// Properties of the whole state.
    Meta,
    /// Users, roles and authentication settings.
    Auth,
    /// The revision at the start of each second with writes.
    Times,
    /// Outcomes of writes with an idempotency key.
    Idempotency,
}

impl Column {
    pub const ALL: [Column; 9] = [
        Column::Current,
        Column::History,
        Column::Versions,
        Column::Lease,
        Column::LeaseKey,
        Column::Meta,
        Column::Auth,
        Column::Times,
        Column::Idempotency,
    ];

    /// The column family's name. Never changes once released.
    pub fn name(self) -> &'static str {
        match self {
            Column::Current => "current",
            Column::History => "history",
            Column::Versions => "versions",
            Column::Lease => "lease",
            Column::LeaseKey => "lease_key",
            Column::Meta => "meta",
            Column::Auth => "auth",
            Column::Times => "times",
            Column::Idempotency => "idempotency",
        }
    }

    /// Whether all versions create it. Later columns are added when a state is opened.
    pub fn is_in_every_state(self) -> bool {
        !matches!(self, Column::Times | Column::Idempotency)
    }

    /// Whether only reads outside the async threads look up its rows by key.
    pub fn is_rarely_looked_up(self) -> bool {
        matches!(self, Column::Versions | Column::LeaseKey)
    }

    /// Whether its scans pass over deleted rows, so that many of them should be flushed soon.
    pub fn is_slowed_by_deletions(self) -> bool {
        self != Column::Idempotency
    }
}
