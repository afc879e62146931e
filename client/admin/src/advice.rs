//! What to do after a failed request. In each table, the first [`Cause`] that the error has counts.

use holdfast_proto::reason::{Cause, Reason};
use holdfast_proto::remedy::Remedy;
use tonic::{Code, Status};

use holdfast_client::Error;

const SLOW: &str = "the cluster is slow or lacks a quorum; `topology` shows which voters are up";

/// For operators. The commands and flags are those of `holdfastctl`.
const HINTS: &[(Cause, &str)] = &[
    (
        Cause::MemberDiskFull,
        "that member must write files first: use another one, enlarge its disk, or remove other files from it",
    ),
    (
        Cause::Error(Reason::NoSpace),
        "`topology` shows the cause: start members that are down, free full disks, or delete keys (`du` shows the \
         largest) and run `compaction` and `defrag`",
    ),
    (Cause::Error(Reason::Compacted), "use a newer revision; `endpoint status` shows the current one"),
    (Cause::Error(Reason::Corrupt), "the CORRUPT alarm blocks writes: see docs/runbooks/alarms.md#corrupt"),
    (Cause::Error(Reason::TooFewStarted), "start the member added last, or remove it, before the next change"),
    (
        Cause::Error(Reason::UnhealthyCluster),
        "start the members that are down; if a quorum is lost for good, see docs/runbooks/quorum-loss.md",
    ),
    (
        Cause::Error(Reason::TooManyRequests),
        "send less, or later; `status` shows an overload, and `limits list` the limits",
    ),
    (Cause::AnySwitch, "`switch list` shows who turned it off and why; `switch on` ends that"),
    (
        Cause::Error(Reason::StorageLimit),
        "`limits list` shows the usage: delete keys, or raise the limit with `limits set`",
    ),
    (
        Cause::Error(Reason::BadTransferee),
        "the target must be a voter that is up, has caught up and has disk space; `topology` shows which are",
    ),
    (Cause::Error(Reason::NotPrimary), "use the primary's endpoints; `replication status` shows the roles"),
    (Cause::Error(Reason::UserEmpty), "authentication is on: use --user NAME:PASSWORD"),
    (Cause::ServerIssuerUnknown, "set --cacert to the CA of the servers' certificates"),
    (Cause::ServerSignatureBad, "--cacert has another CA of the same name: use that of the servers' certificates"),
    (Cause::ClientCertificateMissing, "the server requires a client certificate: set --cert and --key"),
    (Cause::ClientCertificateExpired, "--cert has expired or is not valid yet: renew it, and compare the clocks"),
    (Cause::ClientNameRejected, "the server does not allow the name in --cert; is this its peer port?"),
    (Cause::ClientIssuerUnknown, "--cert is not signed by a CA in the server's --trusted-ca-file"),
    (Cause::LoginUnfinished, "allow more time with --command-timeout; `topology` shows whether there is a quorum"),
    (Cause::StartNeedsQuorum, "start the other initial members, and check the network between them"),
    (Cause::ClusterReplaced, "use the endpoints of that cluster; see docs/runbooks/wrong-data.md#cluster-replaced"),
    (Cause::StartNeedsCluster, "see docs/runbooks/not-ready.md#waiting-to-join"),
    (Cause::StartJoins, "see docs/runbooks/not-ready.md#waiting-to-join"),
    (Cause::StartReplacesMember, "that member rejoins by itself; see docs/runbooks/corruption.md#rejoin"),
    (Cause::StartNeedsSpace, "free space on that member; see docs/runbooks/disk-full.md"),
    (Cause::StartNeedsRepair, "that member needs a healthy peer; see docs/runbooks/corruption.md#state"),
    (Cause::Starting, "read the log of that member, or use the endpoint of another one"),
    (
        Cause::Error(Reason::NoLeader),
        "a quorum of voters must be up; `topology` shows which are; if it is lost for good, see \
         docs/runbooks/quorum-loss.md",
    ),
    (Cause::Error(Reason::TimedOut), SLOW),
    (Cause::RequestTimeout, SLOW),
];

/// For a diagnosis: why a member does not answer, and its remedy.
const MISSING_ANSWERS: &[(Cause, &str, Remedy)] = &[
    (
        Cause::Error(Reason::ClusterIdMismatch),
        "from here, its client URL leads to another cluster",
        Remedy::OTHER_CLUSTER,
    ),
    // Before the errors of connections, which these may quote.
    (Cause::ClusterReplaced, "its cluster was replaced, so it serves nothing", Remedy::CLUSTER_REPLACED),
    (Cause::StartNeedsCluster, "it is empty, and has found no cluster", Remedy::WAITS_TO_JOIN),
    (Cause::StartJoins, "it waits to join", Remedy::WAITS_TO_JOIN),
    (Cause::StartReplacesMember, "it replaces itself", Remedy::REPLACES_ITSELF),
    (Cause::StartNeedsSpace, "its start waits for space", Remedy::DISK_FULL),
    (Cause::StartNeedsRepair, "its start waits for a repair", Remedy::WAITS_FOR_REPAIR),
    (Cause::ConnectionRefused, "not running", Remedy::NOT_RUNNING),
    (Cause::AnyTlsAlert, "it rejects this client's certificate", Remedy::CLIENT_CERTIFICATE),
    (Cause::Expired, "certificate expired", Remedy::CERTIFICATE),
    (Cause::AnyCertificateError, "its certificate is not trusted", Remedy::SERVER_CERTIFICATE),
    (Cause::LookupFailed, "name lookup failed", Remedy::NAME_LOOKUP),
    (
        Cause::LoginUnfinished,
        "it runs, but the login did not finish, as in an election or while a new leader waits for a lagging voter",
        Remedy::SLOW_LOGIN,
    ),
    (Cause::Error(Reason::RejectedByLearner), "it runs, but a learner accepts no login", Remedy::LEARNER_LOGIN),
    (Cause::Error(Reason::MemberJoining), "it runs, and is catching up", Remedy::JOINING),
    (Cause::Error(Reason::MemberReplaying), "it has restarted, and applies its log", Remedy::RESTARTED),
    (Cause::AnyEtcdError, "not ready", Remedy::NOT_READY),
    (Cause::Silence, "frozen, cut off, or its machine is down", Remedy::MEMBER_DOWN),
];

/// What `holdfastctl` advises after an error that an operator must resolve.
#[must_use]
pub fn operator_hint(error: &Error) -> Option<&'static str> {
    let message = error.message();
    let found = HINTS.iter().find(|(cause, _)| cause.is_in(&message)).map(|(_, hint)| *hint);
    let is_unimplemented = error.code() == Some(Code::Unimplemented);
    found.or(is_unimplemented.then_some("command not supported by this server: use Holdfast, or a newer version"))
}

/// Why a member does not answer.
pub(crate) struct Explanation {
    /// `None` if the error has no known cause.
    pub(crate) cause: Option<Cause>,
    pub(crate) meaning: &'static str,
    pub(crate) remedy: Remedy,
}

pub(crate) fn explain_missing_answer(status: &Status) -> Explanation {
    match MISSING_ANSWERS.iter().find(|(cause, ..)| cause.is_in(status.message())) {
        Some(&(cause, meaning, remedy)) => Explanation { cause: Some(cause), meaning, remedy },
        None => Explanation {
            cause: None,
            meaning: "connection failed; check the address, and http or https",
            remedy: Remedy::CONNECTION,
        },
    }
}
