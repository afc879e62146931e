//! Names of the gRPC metadata that Holdfast adds to etcd's API. etcd ignores all of them but the first two. See
//! docs/operate/overload.md.

/// Request: with the value `true`, a member without a leader rejects the call at once, and ends its stream.
pub const REQUIRE_LEADER: &str = "hasleader";

/// Request: the fields that carry a token: gRPC's, then HTTP's.
pub const TOKEN_FIELDS: [&str; 2] = ["token", "authorization"];

/// Request: a write with this key is executed at most once, and a repetition gets the first outcome. Free text of up to
/// [`IDEMPOTENCY_KEY_BYTES_MAX`], or `<session>/<number>` together with [`IDEMPOTENCY_UNANSWERED`].
pub const IDEMPOTENCY_KEY: &str = "holdfast-idempotency-key";
/// Request: the lowest number of the session that the client may still repeat. Numbers begin at 1, and only the value 1
/// creates a session.
pub const IDEMPOTENCY_UNANSWERED: &str = "holdfast-idempotency-unanswered";
/// Request: how long the outcome of a free-text key is kept, in seconds.
pub const IDEMPOTENCY_TTL: &str = "holdfast-idempotency-ttl";
/// Response: the write was executed earlier. [`REPLAYED_WHOLE`] or [`REPLAYED_HEADER`].
pub const REPLAYED: &str = "holdfast-replayed";
pub const REPLAYED_WHOLE: &str = "whole";
/// The first response was too large to keep: previous values and the results of ranges are missing.
pub const REPLAYED_HEADER: &str = "header";

/// Request: `p0` (rejected last), `p1` or `p2` (rejected first).
pub const PRIORITY: &str = "holdfast-priority";
/// Request: a linearizable read may miss the writes of this many milliseconds before it, and then needs no leader.
pub const MAX_STALENESS_MS: &str = "holdfast-max-staleness-ms";

/// Response of `Lock`: the fencing token, which is the create revision of the key.
pub const FENCING_TOKEN: &str = "holdfast-fencing-token";

/// Error: the [name](crate::reason::Reason::name) of its reason, if it has one.
pub const REASON: &str = "holdfast-reason";
/// Error: the request was rejected before it entered the log, and may succeed on another member or later.
pub const NOT_PROPOSED: &str = "holdfast-not-proposed";
/// Error: what Holdfast knows beyond etcd's text, which stays exact because clients compare all of it. Printable ASCII.
pub const DETAIL: &str = "holdfast-detail";
/// Error: this cluster is not the primary, and has not executed the request. The value has the client URLs of the
/// primary as far as it knows, separated by commas.
pub const PRIMARY: &str = "holdfast-primary";
/// Error of a member that waits to join: the client URLs of the cluster that it has found, separated by commas.
pub const MEMBERS: &str = "holdfast-members";
/// With [`MEMBERS`]: the id of that cluster, in hexadecimal.
pub const CLUSTER_ID: &str = "holdfast-cluster-id";
/// Error: milliseconds to wait before the next attempt. The status has the same as `google.rpc.RetryInfo`.
pub const RETRY_AFTER_MS: &str = "holdfast-retry-after-ms";

/// `Maintenance.Snapshot`: a number that the client chooses for a snapshot that it may resume.
pub const SNAPSHOT_ID: &str = "holdfast-snapshot-id";
/// The bytes that the client has already. Also in the response, to show that the server supports it.
pub const SNAPSHOT_OFFSET: &str = "holdfast-snapshot-offset";
/// With the value `true`, a member without a quorum sends its state and the rest of its log, instead of an error.
pub const SNAPSHOT_WITHOUT_QUORUM: &str = "holdfast-snapshot-without-quorum";

/// Request: etcd's label for the client in its metrics. A migration sends [`MIGRATION_API_VERSION`] to its source.
pub const CLIENT_API_VERSION: &str = "client-api-version";
pub const MIGRATION_API_VERSION: &str = "holdfast";

pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 256;
/// How long the outcome of a free-text key is kept by default, and a session after its last write, in seconds.
pub const IDEMPOTENCY_TTL_S: u32 = 15 * 60;
pub const IDEMPOTENCY_TTL_S_MAX: u32 = 24 * 3600;
/// The feature level from which a cluster accepts idempotency keys.
pub const IDEMPOTENCY_FEATURE_LEVEL: u32 = 3;
