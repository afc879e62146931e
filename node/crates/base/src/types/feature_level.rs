//! Feature levels: which commands, fields, columns and formats a cluster uses.

use std::fmt;

/// The features that a version supports, or that a cluster uses. 0: not known yet.
///
/// A new command, field, column or format belongs to a new level. Members use it only after the whole cluster was
/// raised to that level, so that until then each of them can return to an earlier version (decisions/0018).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The level of every state when it is created.
    pub const FIRST: Self = Self(1);
    /// Adds the index from times to revisions.
    pub const TIME_INDEX: Self = Self(2);
    /// Adds idempotency keys, limits of tenants, and switches.
    pub const OVERLOAD_CONTROL: Self = Self(holdfast_proto::metadata::IDEMPOTENCY_FEATURE_LEVEL);
    /// Adds the jump of the revision after a restore.
    pub const REVISION_JUMP: Self = Self(5);
    /// Adds secondary clusters.
    pub const REPLICATION: Self = Self(5);
    /// Adds the authors of events and leases, and the sizes of values beside their keys.
    pub const AUTHORS: Self = Self(5);
    /// The roles `holdfast:monitor`, `holdfast:backup` and `holdfast:operator`.
    pub const BUILTIN_ROLES: Self = Self(5);
    /// The lowest level at which a cluster serves. The state and the log may be of a lower one, which is raised first.
    pub const MINIMUM: Self = Self(5);
    /// With authentication on, the peer port demands a proof of membership.
    pub const PEER_PROOFS: Self = Self(6);
    /// A new cluster gets its level before it serves, also if an initial member has not started.
    pub const INITIAL_LEVEL: Self = Self(6);
    /// Keeps the login of a migration out of the log and the state.
    pub const KEPT_LOGINS: Self = Self(6);
    /// Gives a delayed secondary the newest users of its primary.
    pub const NEWEST_USERS: Self = Self(6);
    /// Rejects commands that read a prefix which has moved to another cluster.
    pub const MOVED_READS: Self = Self(6);
    /// Nearly full records of idempotency keys keep no large responses.
    pub const SHORT_RECORDS: Self = Self(6);
    /// A session of idempotency keys is not created again after authentication was switched on or off.
    pub const UNIQUE_SESSIONS: Self = Self(6);
    /// Adds the fields `add` and `ttl` of a put.
    pub const EXTENDED_PUTS: Self = Self(6);
    /// Secondaries report their progress to the archive of their primary.
    pub const SECONDARY_REPORTS: Self = Self(6);
    /// Readers of the archive poll for signals, and list it rarely.
    pub const ARCHIVE_SIGNALS: Self = Self(6);
    /// The highest level that this version supports. Levels are listed in docs/internals/formats.md.
    pub const SUPPORTED: Self = Self(6);
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A cluster, its state or its log needs a higher level than this version supports.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("feature level {needed} needed, this version supports {supported}; run Holdfast {version} or newer")]
pub struct UnsupportedLevel {
    pub needed: FeatureLevel,
    pub supported: FeatureLevel,
    /// A version that supports the level.
    pub version: String,
}

impl UnsupportedLevel {
    /// Fails if `needed` is above `supported`.
    pub fn check(needed: FeatureLevel, supported: FeatureLevel, version: &str) -> Result<(), Self> {
        if needed <= supported { Ok(()) } else { Err(Self { needed, supported, version: version.to_owned() }) }
    }
}
