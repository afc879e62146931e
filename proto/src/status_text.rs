//! Texts of the server that the client recognizes. Clients of other versions do so too, so a text never changes.

/// Health of a member whose data is not open yet.
pub const STARTING: &str = "starting";
/// Health of a member with an older copy of its data directory.
pub const STALE_DISK: &str = "stale(disk)";
/// Health of a member whose disk does not answer reads.
pub const READ_STALLED: &str = "read-stalled";

/// The text and the detail of a starting member's rejection begin with `etcdserver: ` and one of these, if it waits for
/// more than a quorum.
pub const WAITING_STARTS: [&str; 6] =
    [START_NEEDS_SPACE, START_NEEDS_REPAIR, START_REPLACES_MEMBER, START_NEEDS_CLUSTER, START_JOINS, CLUSTER_REPLACED];
pub const START_NEEDS_SPACE: &str = "no leader: disk full, startup waiting";
pub const START_NEEDS_REPAIR: &str = "no leader: state corrupt";
pub const START_REPLACES_MEMBER: &str = "no leader: data lost, replacing this member";
pub const START_NEEDS_CLUSTER: &str = "no leader: member is empty, no cluster found";
pub const START_JOINS: &str = "no leader: waiting to join";
pub const CLUSTER_REPLACED: &str = "no leader: cluster replaced";

/// In the client's own error for a missing connection, if a login failed, so that the request was not sent.
pub const NO_LOGIN: &str = "login failed";
