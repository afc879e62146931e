//! The one table of errors: for each [`Reason`], its name in the metadata, its gRPC code and its text.
//!
//! Codes and texts are those of etcd (`api/v3rpc/rpctypes`), because its clients compare them and retry by code. Errors
//! that etcd lacks start with `holdfast:`. Members and clients of other versions read names and texts, so neither
//! changes. With `begins`, that part of the text is enough to recognize it.

use tonic::Code;

macro_rules! reasons {
    ($($variant:ident $name:ident $code:ident $text:literal $(, begins $beginning:literal)?;)*) => {
        /// Why a call has failed. Programs match on this, and show the text to people.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Reason {
            $(#[doc = concat!("`` ", $text, " ``")] $variant,)*
        }

        impl Reason {
            pub(super) const ALL: &[Self] = &[$(Self::$variant),*];

            /// The value of the metadata [`REASON`](crate::metadata::REASON).
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => stringify!($name),)* }
            }

            pub(super) fn from_name(name: &str) -> Option<Self> {
                match name {
                    $(stringify!($name) => Some(Self::$variant),)*
                    _ => None,
                }
            }

            pub(super) const fn code(self) -> Code {
                match self { $(Self::$variant => Code::$code,)* }
            }

            /// The text without details.
            pub const fn text(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }

            /// The part of the text by which it is recognized.
            pub(super) const fn beginning(self) -> &'static str {
                match self { $(Self::$variant => [$($beginning,)? $text][0],)* }
            }
        }

        /// For each reason, a function of its name that returns its status.
        #[doc(hidden)]
        pub mod statuses {
            $(pub fn $name() -> tonic::Status { super::Reason::$variant.to_status() })*
        }
    };
}

reasons! {
    // What members send.
    KeyNotProvided key_not_provided InvalidArgument "etcdserver: key is not provided";
    KeyNotFound key_not_found InvalidArgument "etcdserver: key not found";
    ValueProvided value_provided InvalidArgument "etcdserver: value is provided";
    LeaseProvided lease_provided InvalidArgument "etcdserver: lease is provided";
    TooManyOperations too_many_operations InvalidArgument "etcdserver: too many operations in txn request";
    DuplicateKey duplicate_key InvalidArgument "etcdserver: duplicate key given in txn request";
    InvalidSortOption invalid_sort_option InvalidArgument "etcdserver: invalid sort option";
    RequestTooLarge request_too_large InvalidArgument "etcdserver: request is too large";
    StreamSorted stream_sorted Unimplemented "RangeStream does not support custom sort orders";
    StreamFiltered stream_filtered Unimplemented "RangeStream does not support revision filters";
    BadMemberUrls bad_member_urls InvalidArgument "etcdserver: given member URLs are invalid";
    BadGuard bad_guard InvalidArgument "holdfast: invalid guard: need key or name, and token > 0";
    BadDowngradeVersion bad_downgrade_version InvalidArgument "etcdserver: wrong downgrade target version format";
    BadDowngradeTarget bad_downgrade_target InvalidArgument "etcdserver: invalid downgrade target version";
    UserEmpty user_empty InvalidArgument "etcdserver: user name is empty";
    RoleEmpty role_empty InvalidArgument "etcdserver: role name is empty";
    AuthFailed auth_failed InvalidArgument
        "etcdserver: authentication failed, invalid user ID or password", begins "etcdserver: authentication failed";
    OldAuthRevision old_auth_revision InvalidArgument "etcdserver: revision of auth store is old";
    PermissionNotGiven permission_not_given InvalidArgument "etcdserver: permission not given";
    InvalidAuthManagement invalid_auth_management InvalidArgument "etcdserver: invalid auth management";
    PasswordTooLong password_too_long InvalidArgument "holdfast: password longer than 72 bytes";
    KeyReused key_reused InvalidArgument "holdfast: idempotency key reused with another request";
    BadTtl bad_ttl InvalidArgument "holdfast: TTL must be above zero";
    NotACounter not_a_counter FailedPrecondition "holdfast: value is not a 64-bit integer in decimal";
    CounterOverflow counter_overflow OutOfRange "holdfast: sum does not fit into a 64-bit integer";
    PutNeedsUpgrade put_needs_upgrade FailedPrecondition
        "holdfast: counters and puts with a TTL need feature level 6; finish the upgrade";
    PutNeedsCutover put_needs_cutover FailedPrecondition
        "holdfast: counters and puts with a TTL need the cut-over of the migration";
    Compacted compacted OutOfRange "etcdserver: mvcc: required revision has been compacted";
    FutureRevision future_revision OutOfRange "etcdserver: mvcc: required revision is a future revision";
    LeaseTtlTooLarge lease_ttl_too_large OutOfRange "etcdserver: too large lease TTL";
    NoSpace no_space ResourceExhausted "etcdserver: mvcc: database space exceeded";
    TooManyRequests too_many_requests ResourceExhausted "etcdserver: too many requests";
    ResponseTooLarge response_too_large ResourceExhausted
        "holdfast: response too large; request fewer keys", begins "holdfast: response too large";
    RecordsFull records_full ResourceExhausted "holdfast: too many idempotency records";
    LastDataVoter last_data_voter FailedPrecondition "holdfast: last voter with data; add another one first";
    StorageLimit storage_limit ResourceExhausted "holdfast: storage limit reached";
    LeaseNotFound lease_not_found NotFound "etcdserver: requested lease not found";
    MemberNotFound member_not_found NotFound "etcdserver: member not found";
    UnknownService unknown_service NotFound "holdfast: unknown service";
    LeaseExists lease_exists FailedPrecondition "etcdserver: lease already exists";
    MemberIdExists member_id_exists FailedPrecondition "etcdserver: member ID already exist";
    PeerUrlsExist peer_urls_exist FailedPrecondition "etcdserver: Peer URLs already exists";
    TooFewStarted too_few_started FailedPrecondition
        "etcdserver: re-configuration failed due to not enough started members";
    NotALearner not_a_learner FailedPrecondition "etcdserver: can only promote a learner member";
    LearnerNotReady learner_not_ready FailedPrecondition
        "etcdserver: can only promote a learner member which is in sync with leader";
    TooManyLearners too_many_learners FailedPrecondition "etcdserver: too many learner members in cluster";
    NotLeader not_leader FailedPrecondition "etcdserver: not leader";
    BadTransferee bad_transferee FailedPrecondition "etcdserver: bad leader transferee";
    RejectedByLearner rejected_by_learner FailedPrecondition "etcdserver: rpc not supported for learner";
    UnknownMethod unknown_method Unknown "etcdserver: unknown method";
    Fenced fenced FailedPrecondition "holdfast: fencing token rejected";
    FeatureLevelUnsupported feature_level_unsupported FailedPrecondition
        "holdfast: feature level not supported by all members";
    OutcomeNoLongerKnown outcome_no_longer_known FailedPrecondition "holdfast: outcome no longer known";
    PolicyRejected policy_rejected FailedPrecondition "holdfast: policy not changed";
    NotPrimary not_primary FailedPrecondition "holdfast: this cluster is not the primary";
    ReplicationRejected replication_rejected FailedPrecondition "holdfast: role not changed";
    MigrationRejected migration_rejected FailedPrecondition "holdfast: rejected by the migration";
    CutoverUndone cutover_undone Aborted "holdfast: cut-over undone";
    NeedsCutover needs_cutover FailedPrecondition
        "holdfast: not possible before the cut-over of the migration; until then, change users at its source";
    KeysNeedCutover keys_need_cutover FailedPrecondition
        "holdfast: idempotency keys need the cut-over of the migration",
        begins "holdfast: idempotency keys need the cut-over";
    GuardsNeedCutover guards_need_cutover FailedPrecondition "holdfast: guards need the cut-over of the migration";
    MigrationAborted migration_aborted FailedPrecondition
        "holdfast: the migration to this cluster was aborted; use its source";
    MigrationFailed migration_failed FailedPrecondition
        "holdfast: the migration to this cluster has failed; use its source";
    SwitchedOff switched_off FailedPrecondition "holdfast: switched off";
    RootUserMissing root_user_missing FailedPrecondition "etcdserver: root user does not exist";
    RootRoleMissing root_role_missing FailedPrecondition "etcdserver: root user does not have root role";
    UserExists user_exists FailedPrecondition "etcdserver: user name already exists";
    UserNotFound user_not_found FailedPrecondition "etcdserver: user name not found";
    RoleExists role_exists FailedPrecondition "etcdserver: role name already exists";
    RoleNotFound role_not_found FailedPrecondition "etcdserver: role name not found";
    RoleNotGranted role_not_granted FailedPrecondition "etcdserver: role is not granted to the user";
    PermissionNotGranted permission_not_granted FailedPrecondition "etcdserver: permission is not granted to the role";
    AuthNotEnabled auth_not_enabled FailedPrecondition "etcdserver: authentication is not enabled";
    VerifyOnly verify_only FailedPrecondition "holdfast: cannot issue tokens: no priv-key";
    PermissionDenied permission_denied PermissionDenied "etcdserver: permission denied";
    InvalidAuthToken invalid_auth_token Unauthenticated "etcdserver: invalid auth token";
    Corrupt corrupt DataLoss "etcdserver: corrupt cluster";
    NoLeader no_leader Unavailable "etcdserver: no leader";
    LeaderChanged leader_changed Unavailable "etcdserver: leader changed";
    Stopped stopped Unavailable "etcdserver: server stopped";
    TimedOut timed_out Unavailable "etcdserver: request timed out";
    OutcomeUnknown outcome_unknown Unavailable "etcdserver: request timed out, possibly due to connection lost";
    UnhealthyCluster unhealthy_cluster Unavailable "etcdserver: unhealthy cluster";
    Lagging lagging Unavailable "holdfast: this member is lagging; retry";
    // Not `server stopped`, after which the Go client gives up a single renewal.
    Removed removed Unavailable "holdfast: member removed from cluster; use another";
    Leaderless leaderless Unavailable "holdfast: this member has no leader; use another";
    Learner learner Unavailable "holdfast: this member is a learner; use another";
    Seeding seeding Unavailable "holdfast: this secondary is importing a base of its primary; use the primary";
    Copying copying Unavailable "holdfast: this cluster is copying the source of its migration; use the source";
    SourceUnavailable source_unavailable Unavailable "holdfast: the source of the migration is unavailable";
    UpstreamLost upstream_lost Unavailable "holdfast: stream from another member ended; retry";
    ChangeInProgress change_in_progress Unavailable "holdfast: membership change in progress; retry later";
    NoElectionLeader no_election_leader Unknown "election: no leader";
    NotElectionLeader not_election_leader Unknown "election: not leader";
    LeaderMissing leader_missing Unknown "\"leader\" field must be provided";
    SessionExpired session_expired Unknown "mutex: session is expired";
    UnexpectedOutcome unexpected_outcome Internal "holdfast: unexpected apply result (bug)";
    MemberStateCorrupt member_state_corrupt Unavailable "holdfast: state corrupt on this member; use another";
    MemberLogCorrupt member_log_corrupt Unavailable "holdfast: raft log corrupt on this member; use another";
    MemberDiskFull member_disk_full Unavailable "holdfast: disk almost full on this member; use another";
    MemberReplaying member_replaying Unavailable
        "holdfast: this member is replaying its log; use the endpoint of another",
        begins "holdfast: this member is replaying";
    MemberJoining member_joining Unavailable
        "holdfast: this member is joining and has no data yet; use the endpoint of another",
        begins "holdfast: this member is joining";
    MemberIsWitness member_is_witness Unavailable
        "holdfast: this member is a witness and has no data; use the endpoint of another";
    MemberCutOff member_cut_off Unavailable
        "holdfast: this member is cut off for a game day; use the endpoint of another";
    ClusterIdMismatch cluster_id_mismatch FailedPrecondition "etcdserver: cluster ID mismatch";
    MessageTooLarge message_too_large ResourceExhausted "grpc: received message larger than max";

    // What only etcd and earlier versions send.
    KeysNeedUpgrade keys_need_upgrade FailedPrecondition "holdfast: idempotency keys need feature level";
    RequestCanceled request_canceled Cancelled "etcdserver: request cancelled";
    EtcdNotPrimary etcd_not_primary Unavailable "etcdserver: not primary";
    NotPrimaryLessor not_primary_lessor FailedPrecondition "lease: not a primary lessor";

    // What a client reports about a request that it has not sent. The first two texts are those of etcd's client.
    NoConnection no_connection Unavailable "there is no connection available";
    NoAddress no_address Unavailable "there is no address available";
    NoTimeToConnect no_time_to_connect Unavailable "there is no connection available: no time left to reach ";
    // The generated client's text when the channel did not accept the request.
    ChannelNotReady channel_not_ready Unknown "Service was not ready";
}
