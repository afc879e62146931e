//! Tests an object store with a small object: permissions, conditions, protection and clock. Also checks the
//! rules of its bucket.

use std::time::Duration;

use bytes::Bytes;
use holdfast_base::rt;
use holdfast_proto::v1::DoctorCheck;
use holdfast_proto::v1::doctor_check::Result as CheckResult;

use super::{PutMode, StoreCall, StoreError};
use crate::archive::objects::{PROBES, key_of, sha256, store_error, within};
use crate::archive::{Archive, ArchiveError};

const TIMEOUT: Duration = Duration::from_secs(10);
/// R2 and GCS take one write a second for a name.
const RETRY_DELAY: Duration = Duration::from_millis(1100);
const RETRIES_MAX: usize = 2;
/// Stores report whole seconds.
const CLOCK_DIFFERENCE_MS_MAX: u64 = 3000;
const PROBE: Bytes = Bytes::from_static(b"written by holdfastctl backup doctor\n");
const OTHER: Bytes = Bytes::from_static(b"overwritten by holdfastctl backup doctor\n");
const UNPROTECTED: &str = "these credentials can destroy the archive, unless the bucket keeps versions under an object \
                           lock; see docs/operate/backup.md#object-lock";

fn check(name: &str, result: CheckResult, detail: impl Into<String>) -> DoctorCheck {
    DoctorCheck { name: name.to_owned(), result: result.into(), detail: detail.into() }
}

/// Repeats a call that may have been throttled, but not one without an answer.
async fn answer_to<'a, T>(call: impl Fn() -> StoreCall<'a, T>) -> Result<T, StoreError> {
    for _ in 0..RETRIES_MAX {
        let started = rt::now();
        match within(TIMEOUT, call()).await {
            Err(StoreError::Failed(_)) if rt::elapsed_since(started) < TIMEOUT => rt::sleep(RETRY_DELAY).await,
            answer => return answer,
        }
    }
    within(TIMEOUT, call()).await
}

impl Archive {
    /// Whether the store has the object, whole or not. Makes one attempt. For the probe of another member's
    /// `doctor`, it also fails if this member's key does not open the archive.
    pub async fn has(&self, key: &str) -> Result<bool, ArchiveError> {
        if key.starts_with(PROBES) {
            let checked = rt::timeout(TIMEOUT, Box::pin(self.without_retries().check_encryption())).await;
            checked.map_err(|_elapsed| ArchiveError::Key(format!("key not checked: no answer in {TIMEOUT:?}")))??;
        }
        match within(TIMEOUT, self.store().get(&self.path(key))).await {
            Ok(_) => Ok(true),
            Err(StoreError::NotFound) => Ok(false),
            Err(error) => Err(store_error("get", key, &error)),
        }
    }

    /// Touches no object of the archive. `check_shared` gets the key of a new object while that exists.
    pub async fn doctor<F>(&self, check_shared: impl FnOnce(String) -> F) -> Vec<DoctorCheck>
    where
        F: Future<Output = DoctorCheck>,
    {
        use CheckResult::{Failed, Passed, Warning};
        // First, because a probe would make an empty archive look like a plain one.
        let encryption = match rt::timeout(2 * TIMEOUT, Box::pin(self.without_retries().check_encryption())).await {
            Ok(Ok(encryption)) => encryption,
            Ok(Err(ArchiveError::Key(error))) => return vec![check("encryption", Failed, error)],
            Ok(Err(error)) => return vec![check("access", Failed, error.to_string())],
            Err(_elapsed) => return vec![check("access", Failed, "no answer")],
        };
        let key = key_of(PROBES, &[rt::random_u64()], &sha256(&PROBE));
        let (store, path) = (self.store(), self.path(&key));
        let before = rt::wall_unix_ms();
        match answer_to(|| store.put(&path, PROBE, PutMode::Create)).await {
            // The key is random, so an earlier attempt has written it.
            Ok(()) | Err(StoreError::Exists) => {}
            Err(error) => return vec![check("write", Failed, error.to_string())],
        }
        let after = rt::wall_unix_ms();
        let mut checks = vec![check("write", Passed, format!("{} ms", after.saturating_sub(before)))];
        checks.push(match answer_to(|| store.get(&path)).await {
            Ok(read) if read == PROBE => check("read", Passed, ""),
            Ok(_) => check("read", Failed, "the store returned other bytes"),
            Err(error) => check("read", Failed, error.to_string()),
        });
        checks.push(check_shared(key).await);
        let dir = self.path(PROBES);
        let listed = answer_to(|| store.list(&dir)).await;
        match listed.map(|objects| objects.into_iter().find(|object| object.key == path)) {
            Ok(Some(object)) => {
                checks.extend([check("list", Passed, ""), clock(object.modified_unix_ms, before, after)]);
            }
            Ok(None) => checks.push(check("list", Warning, "a new object is not listed at once")),
            Err(error) => checks.push(check("list", Failed, error.to_string())),
        }
        checks.extend(Box::pin(self.check_changes(&path)).await);
        checks.extend(Box::pin(self.check_lifecycle()).await);
        checks.extend(encryption);
        checks
    }

    /// Only a lock or a missing permission counts as protection. Ends with the probe's deletion.
    async fn check_changes(&self, path: &str) -> [DoctorCheck; 3] {
        use CheckResult::{Failed, Passed, Warning};
        let store = self.store();
        let condition = match answer_to(|| store.put(path, OTHER, PutMode::Create)).await {
            Err(StoreError::Exists) => check("put-if-absent", Passed, ""),
            Ok(()) => check("put-if-absent", Warning, "ignored by the store; the archive works without it"),
            Err(error) => check("put-if-absent", Failed, error.to_string()),
        };
        let overwrite = match answer_to(|| store.put(path, OTHER, PutMode::Overwrite)).await {
            Ok(()) => check("overwrite", Warning, format!("allowed: {UNPROTECTED}")),
            Err(StoreError::Locked(detail) | StoreError::Denied(detail)) => {
                check("overwrite", Passed, format!("rejected: {detail}"))
            }
            Err(error) => check("overwrite", Warning, format!("not tested: {error}")),
        };
        let delete = match answer_to(|| store.delete(path)).await {
            Ok(()) => check("delete", Warning, "allowed: retention needs it, but so would an attacker"),
            Err(StoreError::Locked(_)) => check("delete", Passed, "locked: retention deletes when a lock has ended"),
            Err(StoreError::Denied(detail)) => {
                check("delete", Passed, format!("rejected, so retention cannot free space: {detail}"))
            }
            Err(error) => check("delete", Warning, format!("not tested: {error}")),
        };
        [condition, overwrite, delete]
    }

    /// `None` if the store shows no rules.
    async fn check_lifecycle(&self) -> Option<DoctorCheck> {
        let (result, detail) = match answer_to(|| self.store().bucket_rules()).await {
            Ok(rules) => rules?.check(self.timeline()),
            Err(error) => (CheckResult::Warning, format!("not checked: {error}")),
        };
        Some(check("lifecycle", result, detail))
    }

    /// `None` if the archive is plain.
    async fn check_encryption(self) -> Result<Option<DoctorCheck>, ArchiveError> {
        if self.key_for_writing().await?.is_none() {
            return Ok(None);
        }
        let damaged = self.verify_keyring().await?;
        let result = if damaged.is_empty() { CheckResult::Passed } else { CheckResult::Warning };
        Ok(Some(check("encryption", result, damaged.join("; "))))
    }
}

/// The store stamped an object between two readings of this member's clock.
fn clock(stamped: u64, before: u64, after: u64) -> DoctorCheck {
    let (difference, direction) =
        if stamped > after { (stamped - after, "behind") } else { (before.saturating_sub(stamped), "ahead of") };
    if difference <= CLOCK_DIFFERENCE_MS_MAX {
        return check("clock", CheckResult::Passed, "");
    }
    let detail =
        format!("this member is {} s {direction} the store; restores to a time use its clock", difference / 1000);
    check("clock", CheckResult::Warning, detail)
}
