//! What a text shows beyond its [`Reason`]: its details, the errors that it quotes, and the words of libraries.
//!
//! Details may contain keys and names that users chose. So a [`Cause`] selects advice or a way to continue, and never
//! proves that a write was not executed.

use tonic::Status;

use super::Reason;
use crate::status_text::{
    CLUSTER_REPLACED, NO_LOGIN, START_JOINS, START_NEEDS_CLUSTER, START_NEEDS_REPAIR, START_NEEDS_SPACE,
    START_REPLACES_MEMBER, WAITING_STARTS,
};

macro_rules! causes {
    ($($(#[$doc:meta])* $variant:ident $words:expr;)*) => {
        /// Recognized by words anywhere in a text.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Cause {
            /// The [words](Reason::words) of that reason, also within another error.
            Error(Reason),
            $($(#[$doc])* $variant,)*
        }

        impl Cause {
            pub fn is_in(self, text: &str) -> bool {
                match self {
                    Self::Error(reason) => text.contains(reason.words()),
                    $(Self::$variant => $words.iter().any(|words| text.contains(*words)),)*
                }
            }
        }
    };
}

causes! {
    // Why a starting member has no leader.
    Starting ["member is starting"];
    StartNeedsQuorum ["waiting for bootstrap quorum"];
    /// Any of the six below.
    StartWaits WAITING_STARTS;
    StartNeedsSpace [START_NEEDS_SPACE];
    StartNeedsRepair [START_NEEDS_REPAIR];
    StartReplacesMember [START_REPLACES_MEMBER];
    StartNeedsCluster [START_NEEDS_CLUSTER];
    StartJoins [START_JOINS];
    ClusterReplaced [CLUSTER_REPLACED];

    // Other errors of servers.
    AnyEtcdError ["etcdserver:"];
    LeaderMayHaveChanged
        ["no leader", "not leader", "leader changed", "not primary", "primary lessor", "leader failure"];
    MemberDiskFull ["lacks free bytes or files"];
    AnySwitch [Reason::SwitchedOff.text()];
    WatchHistorySwitch ["switched off: watch-history"];
    PrefixWritesSwitch ["holdfast: switched off: writes to"];
    /// A revision or a time.
    InFuture ["future"];
    /// A smaller request may be accepted.
    TooLarge ["too large", "too many operations", "larger than max"];

    // Errors of the client.
    LoginUnfinished [NO_LOGIN];
    RequestTimeout ["request timeout"];
    /// The revision is compacted, and the archive cannot be used.
    HistoryLost ["is compacted"];
    /// Any timeout, also of a library.
    Silence ["no response", "time"];

    // Errors of the operating system, tonic and rustls.
    ConnectionRefused ["refused"];
    LookupFailed ["lookup"];
    MessageOverLimit ["message length too large"];
    AnyCertificateError ["certificate"];
    Expired ["expired"];
    ServerCertificateInvalid ["invalid peer certificate"];
    ServerIssuerUnknown ["UnknownIssuer"];
    ServerSignatureBad ["BadSignature"];
    AnyTlsAlert ["alert: "];
    ClientCertificateMissing ["alert: CertificateRequired"];
    ClientCertificateExpired ["alert: CertificateExpired"];
    ClientNameRejected ["alert: CertificateUnknown"];
    ClientIssuerUnknown ["alert: UnknownCA", "alert: DecryptError"];
}

/// The author of a text, by its first word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Holdfast,
    /// etcd's server, or a member in its words.
    Etcd,
    /// The same for an error of one of etcd's packages, which its server passes on as it is.
    EtcdPackage,
    /// The gRPC library of etcd, or a member in its words.
    GrpcGo,
    /// Usually a library of this process.
    Other,
}

impl Origin {
    pub fn of(text: &str) -> Self {
        const PACKAGES: [&str; 7] =
            ["etcdserver/", "auth:", "mvcc:", "lease:", "election:", "mutex:", "\"leader\" field"];
        match text {
            _ if text.starts_with("holdfast:") => Self::Holdfast,
            _ if text.starts_with("etcdserver:") => Self::Etcd,
            _ if text.starts_with("grpc:") => Self::GrpcGo,
            _ if PACKAGES.iter().any(|package| text.starts_with(package)) => Self::EtcdPackage,
            _ => Self::Other,
        }
    }
}

/// Whether hyper returned a request that was still waiting for a connection when that closed. A request that was sent
/// fails with another text, and a status from a server has no source.
pub fn was_never_sent(status: &Status) -> bool {
    status.message() == "operation was canceled" && std::error::Error::source(status).is_some()
}
