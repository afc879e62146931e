//! Describes and classifies the errors of the crate `object_store`.

use std::error::Error;
use std::io;

use super::StoreError;

/// Error texts contain the store's answer, which may be a whole web page.
const ERROR_CHARS_MAX: usize = 600;
/// How Azure, GCS, R2, MinIO and S3 name a lock. Their statuses differ, and also have other meanings.
const LOCKS: [&str; 7] = [
    "blob is immutable",
    "BlobImmutableDueTo",
    "RetentionPolicyNotMet",
    "ObjectUnderActiveHold",
    "ObjectLocked",
    "WORM protected",
    "protected by object lock",
];
/// In the answer to a batch, which is how the library deletes on Azure.
const DENIED_IN_BATCH: [&str; 2] = ["(code: 403)", "(code: AccessDenied)"];
const WRONG_REGION: [&str; 2] = ["redirect without LOCATION", "<Code>AuthorizationHeaderMalformed</Code>"];
const NO_FEDERATION: &str =
    "files of Workload Identity Federation are not supported: see docs/operate/clouds.md#google";

/// The error with its last cause, which the library's own text leaves out.
pub(super) fn describe(error: &(dyn Error + 'static)) -> String {
    let text = error.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
    let cause = std::iter::successors(error.source(), |cause| (*cause).source()).last().map(ToString::to_string);
    // It may quote the name of any object in the bucket.
    let short: String = text.chars().filter(|letter| !letter.is_control()).take(ERROR_CHARS_MAX).collect();
    match cause
        .filter(|cause| !cause.contains(char::is_control) && cause.len() < ERROR_CHARS_MAX && !short.contains(cause))
    {
        Some(cause) if cause.contains("URL scheme is not allowed") => {
            format!("{short}: the endpoint does not use https; set AWS_ALLOW_HTTP=true to allow that")
        }
        _ if WRONG_REGION.iter().any(|sign| text.contains(sign)) => {
            format!("{short}; set AWS_REGION to the region of the bucket")
        }
        _ if text.contains("unknown variant `external_account") => format!("{short}; {NO_FEDERATION}"),
        Some(cause) => format!("{short}: {cause}"),
        None => short,
    }
}

/// The status, or S3's error code. The library has no type for either.
pub(super) fn is_not_implemented(error: &str) -> bool {
    error.contains("501 Not Implemented") || error.contains("<Code>NotImplemented</Code>")
}

impl From<object_store::Error> for StoreError {
    fn from(error: object_store::Error) -> Self {
        match error {
            object_store::Error::AlreadyExists { .. } => Self::Exists,
            other => Self::Failed(describe(&other)),
        }
    }
}

/// The error of a call that deletes or overwrites an object.
pub(super) fn from_change(error: &object_store::Error) -> StoreError {
    let (text, detail) = (error.to_string(), describe(error));
    let is_denied_file = std::iter::successors(error.source(), |cause| (*cause).source())
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| matches!(cause.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem));
    let is_denied = matches!(error, object_store::Error::PermissionDenied { .. })
        || DENIED_IN_BATCH.iter().any(|sign| text.contains(sign));
    if LOCKS.iter().any(|sign| text.contains(sign)) {
        StoreError::Locked(detail)
    } else if (is_denied && !text.contains("ExpiredToken")) || is_denied_file {
        StoreError::Denied(detail)
    } else {
        StoreError::Failed(detail)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_locks_and_permissions_are_rejections() {
        let kind = |text: &str| from_change(&object_store::Error::Generic { store: "any", source: text.into() });
        let azure = "This operation is not permitted as the blob is immutable due to a policy. (code: 409)";
        assert!(matches!(kind(azure), StoreError::Locked(_)));
        assert!(matches!(kind("This request is not authorized (code: 403)"), StoreError::Denied(_)));
        assert!(matches!(kind("DELETE http://host/immutable/a: 503 Service Unavailable"), StoreError::Failed(_)));
        assert!(matches!(kind("429 Too Many Requests"), StoreError::Failed(_)));
    }
}
