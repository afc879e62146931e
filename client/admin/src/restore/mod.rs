//! Restores the keys of a prefix in a running cluster to an earlier revision or time. Holdfast only, except for
//! revisions that are not compacted.
//!
//! ```text
//!   keys at the target    from the cluster's history, else from the archive    \
//!                                                                               > differences --> guarded transactions
//!   keys now              all pages at one revision                            /
//! ```
//!
//! Both sides are read in pages and in key order, so memory is limited whatever the size of the prefix. `copy` has the
//! same reads and writes for an export and an import. `sync` writes all its differences in one transaction.

pub(crate) mod copy;
mod pages;
pub(crate) mod sync;
mod write;

use std::cmp::Ordering;

use bytes::Bytes;
use holdfast_proto::mvccpb::KeyValue;
use holdfast_proto::v1::{BackupProgress, RestoreTarget};

use self::pages::Pages;
use self::write::{WriteRules, Writer};
use holdfast_client::{Client, Error};

/// What to restore, and how to treat keys that do not fit.
#[derive(Clone, Debug)]
pub struct PrefixRestore {
    /// Empty: all keys.
    pub prefix: Bytes,
    /// The time or revision to go back to.
    pub target: RestoreTarget,
    /// Read the target from the archive of another cluster at the same URL, such as the one this was restored from.
    pub timeline: Option<String>,
    /// Delete keys that did not exist at the target.
    pub deletes_newer: bool,
    /// Restore keys whose lease is gone, without a lease. They then never expire.
    pub drops_lost_leases: bool,
    /// Report the differences, and write nothing.
    pub is_dry_run: bool,
    /// The [`RestoreSummary::compared_revision`] of a dry run: only its differences are written, and keys that have
    /// changed since are conflicts. `None`: the newest revision.
    pub compared_revision: Option<i64>,
}

/// A key whose value or lease differs from that at the target.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyDifference {
    /// `None` if the key did not exist at the target.
    pub then: Option<KeyValue>,
    /// `None` if the key does not exist now.
    pub now: Option<KeyValue>,
}

impl KeyDifference {
    /// The key that differs.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.then.as_ref().or(self.now.as_ref()).map_or(&[], |kv| &kv.key)
    }
}

/// What became of a difference. In a dry run, what would.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyOutcome {
    /// Written with its earlier value and lease.
    Restored,
    /// Written with its earlier value, but without its lease, which has ended.
    RestoredWithoutLease,
    /// Deleted, because it did not exist at the target.
    Deleted,
    /// Created after the target, and left alone.
    KeptNewer,
    /// Not restored, because its lease has ended.
    LeaseGone,
    /// Not written, because another client changed the key after it was compared.
    Conflict,
    /// The cluster rejects the write of this key.
    TooLarge,
}

/// What a running restore reports.
#[derive(Clone, Debug)]
pub enum RestoreEvent<'a> {
    /// Of the restore from the archive, before the first key.
    Progress(&'a BackupProgress),
    /// How the keys from the archive may differ from those at the target.
    Warning(&'a str),
    /// Before the first write. See [`RestoreSummary::compared_revision`].
    Comparing {
        /// The revision with which the target is compared.
        revision: i64,
    },
    /// A key that differs, and what became of it.
    Key(&'a KeyDifference, KeyOutcome),
}

/// The result of a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestoreSummary {
    /// The revision of the target.
    pub revision: i64,
    /// The target was read from the archive, not from the cluster's history.
    pub is_from_archive: bool,
    /// The revision with which the target was compared. Restoring to it undoes this restore.
    pub compared_revision: i64,
    /// Keys that were the same as at the target.
    pub equal_keys: u64,
    /// Each is atomic. Other clients may read between them.
    pub transactions: u64,
}

/// The restore of a prefix in a running cluster.
#[easy_ext::ext(Restore)]
impl Client {
    /// Writes back what differs from the target, as new revisions. A key is written only if it has not changed since it
    /// was compared. Calls `on_event` for each key that differs.
    ///
    /// # Errors
    /// Rejected if neither the history nor the archive has the target. After any error, the keys that were reported are
    /// written, and the same call continues with the rest.
    pub async fn restore_prefix(
        &self,
        restore: &PrefixRestore,
        mut on_event: impl FnMut(RestoreEvent<'_>),
    ) -> Result<RestoreSummary, Error> {
        // The target first: the archive may take minutes, in which the present changes.
        let mut then = Pages::of_target(self, restore, &mut on_event).await?;
        let mut shown = match restore.compared_revision {
            Some(revision) => Some(Pages::of_revision(self, &restore.prefix, revision, &mut on_event).await?),
            None => None,
        };
        let mut now = Pages::of_present(self, &restore.prefix).await?;
        on_event(RestoreEvent::Comparing { revision: now.revision });
        let mut summary =
            RestoreSummary { revision: then.revision, compared_revision: now.revision, ..RestoreSummary::default() };
        let PrefixRestore { deletes_newer, drops_lost_leases, is_dry_run, .. } = *restore;
        let rules = WriteRules { deletes_newer, drops_lost_leases, is_dry_run };
        let mut writer =
            Writer::new(self, rules, |difference, outcome| on_event(RestoreEvent::Key(difference, outcome)));
        loop {
            let order = match (then.peek().await?, now.peek().await?) {
                (None, None) => break,
                (Some(then), Some(now)) => then.key.cmp(&now.key),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
            };
            let difference = KeyDifference {
                then: order.is_le().then(|| then.pop()).flatten(),
                now: order.is_ge().then(|| now.pop()).flatten(),
            };
            match (&difference.then, &difference.now) {
                (Some(then), Some(now)) if (&then.value, then.lease) == (&now.value, now.lease) => {
                    summary.equal_keys += 1;
                }
                (_, Some(now)) if now.mod_revision > summary.compared_revision => writer.add_changed(&difference),
                _ if has_changed_since(shown.as_mut(), &difference).await? => writer.add_changed(&difference),
                _ => summary.equal_keys += u64::from(!writer.add(difference).await?),
            }
        }
        summary.transactions = writer.finish().await?;
        Ok(RestoreSummary { is_from_archive: then.is_from_archive(), ..summary })
    }
}

/// Whether the key is now in another version than in `shown`, or has appeared or gone. Call it in key order.
async fn has_changed_since(shown: Option<&mut Pages>, difference: &KeyDifference) -> Result<bool, Error> {
    let Some(shown) = shown else { return Ok(false) };
    while shown.peek().await?.is_some_and(|kv| kv.key[..] < *difference.key()) {
        shown.pop();
    }
    let before = shown.peek().await?.filter(|kv| kv.key[..] == *difference.key()).map(|kv| kv.mod_revision);
    Ok(before != difference.now.as_ref().map(|kv| kv.mod_revision))
}
