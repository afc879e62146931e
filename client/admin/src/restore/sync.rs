//! Gives a prefix the keys of a configuration, in one revision.
//!
//! A server limits the operations of one list, so the writes are the leaves of a tree of nested transactions. etcd
//! executes those too.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_client::{Client, Compare, Delete, Error, Op, Put, Txn};
use holdfast_proto::mvccpb::KeyValue;

use super::KeyDifference;
use super::pages::Pages;
use super::write::is_too_large;

/// The lists on a path through the tree count together, and a server allows 128 operations by default.
const LIST_OPERATIONS_MAX: usize = 32;

/// What becomes of the other keys of the prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherKeys {
    /// They stay.
    Keep,
    /// They are deleted, unless they have a lease: those belong to running programs, such as the holder of a lock.
    Prune,
}

/// How a prefix differs from the wanted keys.
#[derive(Clone, Debug)]
pub struct SyncPlan {
    /// In the order of their keys. `then` is the wanted state.
    pub differences: Vec<KeyDifference>,
    /// The keys that have their value already.
    pub equal: Vec<KeyValue>,
    /// The keys that are not pruned, because they have a lease.
    pub leased_keys: u64,
    prefix: Bytes,
    revision: i64,
}

impl SyncPlan {
    /// Of the wanted and the pruned keys together. An equal key is three of the 32,768 parts that a request may have.
    pub const KEYS_MAX: usize = 10_000;

    fn add(&mut self, difference: KeyDifference) -> Result<(), Error> {
        match difference {
            KeyDifference { then: Some(then), now: Some(now) } if then.value == now.value => self.equal.push(then),
            difference => self.differences.push(difference),
        }
        if self.equal.len() + self.differences.len() > Self::KEYS_MAX {
            let most = Self::KEYS_MAX;
            return Err(Error::InvalidArgument(format!("over {most} keys to load and prune; use a longer prefix")));
        }
        Ok(())
    }

    fn operations(&self) -> Vec<Op> {
        let put = |kv: &KeyValue| Put::new(kv.key.clone(), kv.value.clone());
        let changes = self.differences.iter().map(|difference| match &difference.then {
            Some(then) => put(then).into(),
            None => Delete::new(difference.key()).into(),
        });
        // The guard on the prefix notices puts, but not deletions.
        let equal = self.equal.iter().map(|kv| Txn::new().when(Compare::missing(kv.key.clone())).then(put(kv)).into());
        changes.chain(equal).collect()
    }
}

/// The load of a configuration.
#[easy_ext::ext(SyncPrefix)]
impl Client {
    /// Compares the keys of `prefix` with `values`, whose names follow that prefix.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for an empty prefix, or with more than [`SyncPlan::KEYS_MAX`] keys.
    pub async fn plan_sync(
        &self,
        prefix: &[u8],
        values: &BTreeMap<String, String>,
        other_keys: OtherKeys,
    ) -> Result<SyncPlan, Error> {
        if prefix.is_empty() {
            return Err(Error::InvalidArgument("prefix is empty; use one like config/".to_owned()));
        }
        let prefix = Bytes::copy_from_slice(prefix);
        let mut present = Pages::of_present(self, &prefix).await?;
        let pair = |(name, value): (&String, &String)| {
            let key = Bytes::from([&prefix, name.as_bytes()].concat());
            (key.clone(), KeyValue { key, value: value.clone().into(), ..KeyValue::default() })
        };
        let mut missing: BTreeMap<Bytes, KeyValue> = values.iter().map(pair).collect();
        let revision = present.revision;
        let mut plan = SyncPlan { differences: Vec::new(), equal: Vec::new(), leased_keys: 0, prefix, revision };
        while present.peek().await?.is_some()
            && let Some(now) = present.pop()
        {
            match missing.remove(&now.key) {
                None if other_keys == OtherKeys::Keep => {}
                None if now.lease != 0 => plan.leased_keys += 1,
                then => plan.add(KeyDifference { then, now: Some(now) })?,
            }
        }
        for then in missing.into_values() {
            plan.add(KeyDifference { then: Some(then), now: None })?;
        }
        plan.differences.sort_by(|one, other| one.key().cmp(other.key()));
        Ok(plan)
    }

    /// Writes all differences in one revision, and returns it. `None` if a key of the prefix was put since the plan was
    /// made: nothing is written then, so make a new plan.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the keys and values do not fit into one request.
    pub async fn apply_sync(&self, plan: &SyncPlan) -> Result<Option<i64>, Error> {
        if plan.differences.is_empty() {
            return Ok(Some(plan.revision));
        }
        let is_unchanged = Compare::mod_revision(plan.prefix.clone()).prefix().less(plan.revision + 1);
        match nested(plan.operations()).when(is_unchanged).with(self).await {
            Ok(response) => Ok(response.succeeded.then(|| response.header.unwrap_or_default().revision)),
            Err(Error::ResponseLost { revision, succeeded }) => Ok(succeeded.then_some(revision)),
            Err(error) if is_too_large(&error) => Err(Error::InvalidArgument(format!(
                "keys do not fit into one transaction ({}); load them under several prefixes, or raise \
                 --max-request-bytes or --max-txn-ops of the members",
                error.message()
            ))),
            Err(error) => Err(error),
        }
    }
}

fn nested(mut operations: Vec<Op>) -> Txn {
    let list = |operations: &[Op]| operations.iter().cloned().fold(Txn::new(), Txn::then);
    while operations.len() > LIST_OPERATIONS_MAX {
        operations = operations.chunks(LIST_OPERATIONS_MAX).map(|chunk| list(chunk).into()).collect();
    }
    list(&operations)
}
