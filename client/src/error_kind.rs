//! Sorts errors by what an application does about them.

use tonic::Code;

use crate::{Error, Reason};

/// The kind of an [`Error`]. [`Error::reason`] is more exact, and [`Error::execution_status`] shows whether a write was
/// executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// No member has accepted the request in time. It is safe to repeat.
    Unavailable,
    /// The write may have been executed, or may still be.
    OutcomeUnknown,
    /// The write was executed, but its large response is missing.
    ResponseLost,
    /// A lock, a leadership or a lease is lost, or may be. Stop what depends on it.
    Lost,
    /// The cluster is a secondary.
    NotPrimary,
    /// The revision is no longer in the history.
    Compacted,
    /// The login or its token is missing or wrong.
    Unauthenticated,
    /// The user lacks a permission.
    PermissionDenied,
    /// Other clients change the key too often.
    Contended,
    /// A stored value is not of the expected type, or a counter would overflow.
    InvalidValue,
    /// The request itself is wrong.
    InvalidArgument,
    /// A size, a quota or the space of the cluster is exceeded.
    LimitExceeded,
    /// The server lacks the feature: it is etcd, or its upgrade or migration is not finished.
    Unsupported,
    /// Any other error. A later version may give it a kind of its own.
    Other,
}

impl Error {
    /// What an application can match on.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        let of_reason = self.reason().and_then(kind_of_reason);
        match self {
            Self::OutcomeUnknown { .. } | Self::Interrupted { .. } => ErrorKind::OutcomeUnknown,
            Self::ResponseLost { .. } => ErrorKind::ResponseLost,
            Self::Unavailable { .. } if of_reason == Some(ErrorKind::NotPrimary) => ErrorKind::NotPrimary,
            Self::Unavailable { .. } => ErrorKind::Unavailable,
            Self::LeaseGone { .. } | Self::LeaseNotRenewed { .. } | Self::LockLost { .. } => ErrorKind::Lost,
            Self::Compacted { .. } => ErrorKind::Compacted,
            Self::Contended { .. } => ErrorKind::Contended,
            Self::InvalidValue { .. } => ErrorKind::InvalidValue,
            Self::InvalidArgument(_) | Self::LockBlocked { .. } => ErrorKind::InvalidArgument,
            Self::Rejected { code, .. } => of_reason.unwrap_or_else(|| kind_of_code(*code)),
            Self::WatchCanceled { .. } => of_reason.unwrap_or(ErrorKind::Other),
            Self::Snapshot(_) | Self::Write(_) => ErrorKind::Other,
        }
    }
}

fn kind_of_reason(reason: Reason) -> Option<ErrorKind> {
    Some(match reason {
        Reason::Fenced | Reason::NotElectionLeader | Reason::SessionExpired | Reason::LeaseNotFound => ErrorKind::Lost,
        Reason::NotPrimary => ErrorKind::NotPrimary,
        Reason::Compacted => ErrorKind::Compacted,
        Reason::UserEmpty | Reason::AuthFailed | Reason::OldAuthRevision | Reason::InvalidAuthToken => {
            ErrorKind::Unauthenticated
        }
        Reason::PermissionDenied => ErrorKind::PermissionDenied,
        Reason::NotACounter | Reason::CounterOverflow => ErrorKind::InvalidValue,
        Reason::RequestTooLarge | Reason::TooManyOperations | Reason::LeaseTtlTooLarge => ErrorKind::LimitExceeded,
        Reason::PutNeedsUpgrade
        | Reason::PutNeedsCutover
        | Reason::KeysNeedUpgrade
        | Reason::KeysNeedCutover
        | Reason::GuardsNeedCutover
        | Reason::NeedsCutover => ErrorKind::Unsupported,
        _ => return None,
    })
}

fn kind_of_code(code: Code) -> ErrorKind {
    match code {
        Code::InvalidArgument => ErrorKind::InvalidArgument,
        Code::ResourceExhausted => ErrorKind::LimitExceeded,
        Code::Unimplemented => ErrorKind::Unsupported,
        Code::PermissionDenied => ErrorKind::PermissionDenied,
        Code::Unauthenticated => ErrorKind::Unauthenticated,
        _ => ErrorKind::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::retry::{RequestKind, into_error};

    #[test]
    fn rejections_with_one_code_have_their_own_kinds() {
        let kind = |reason: Reason| into_error(RequestKind::Write, &reason.to_status()).kind();
        assert_eq!(kind(Reason::Fenced), ErrorKind::Lost);
        assert_eq!(kind(Reason::NotPrimary), ErrorKind::NotPrimary);
        assert_eq!(kind(Reason::NotACounter), ErrorKind::InvalidValue);
        assert_eq!(kind(Reason::CounterOverflow), ErrorKind::InvalidValue);
        assert_eq!(kind(Reason::PutNeedsUpgrade), ErrorKind::Unsupported);
        assert_eq!(kind(Reason::NoSpace), ErrorKind::LimitExceeded);
    }

    #[test]
    fn write_in_doubt_is_that_whatever_its_last_failure() {
        let message = Reason::NotPrimary.text().to_owned();
        assert_eq!(Error::OutcomeUnknown { code: Code::Unavailable, message }.kind(), ErrorKind::OutcomeUnknown);
    }
}
