//! Records acknowledged writes, and checks whether the cluster kept them.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_client::Client;
use holdfast_client::proto::mvccpb::KeyValue;

use super::wait::{WAIT_TIMEOUT, until};

const PAGE_KEYS: i64 = 500;
/// Writes that are read at their own revision.
const HISTORY_SAMPLES: usize = 200;
const VIOLATIONS_SHOWN: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckedWrite {
    /// Counts up from 1 for each key, with gaps.
    pub number: u64,
    pub revision: i64,
}

/// Each key has a single writer.
#[derive(Clone, Debug, Default)]
pub struct KeyHistory {
    pub key: String,
    pub acked: Vec<AckedWrite>,
    /// The last write, if its outcome is unknown.
    pub unknown: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub struct WriteLog {
    pub keys: Vec<KeyHistory>,
    /// Certainly not executed.
    pub failed: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    pub acknowledged: usize,
    pub failed: u64,
    pub unknown: usize,
    /// Of those with unknown outcome.
    pub executed_after_all: usize,
    pub keys: usize,
}

impl std::fmt::Display for Findings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { acknowledged, failed, unknown, executed_after_all, keys } = self;
        write!(
            f,
            "{acknowledged} writes acknowledged on {keys} keys, all there, each executed once; {failed} failed, none \
             there; {unknown} with unknown outcome, {executed_after_all} of them executed"
        )
    }
}

impl WriteLog {
    pub fn merge(&mut self, other: Self) {
        self.keys.extend(other.keys);
        self.failed += other.failed;
    }

    /// Checks that no acknowledged write is lost, none was executed twice, no failed one was executed, and every
    /// response had the right revision.
    ///
    /// # Panics
    /// With the first violations.
    pub async fn check(&self, client: &Client, prefix: &str) -> Findings {
        self.try_check(client, prefix).await.unwrap_or_else(|violations| panic!("{violations}"))
    }

    /// Like [`Self::check`], but returns the first violations.
    pub async fn try_check(&self, client: &Client, prefix: &str) -> Result<Findings, String> {
        self.check_keys(client, prefix, self.check_history(client).await).await
    }

    /// The same for a cluster that has discarded its history. The versions of the keys still count each write.
    pub async fn try_check_newest(&self, client: &Client, prefix: &str) -> Result<Findings, String> {
        self.check_keys(client, prefix, Vec::new()).await
    }

    async fn check_keys(&self, client: &Client, prefix: &str, of_history: Vec<String>) -> Result<Findings, String> {
        let mut stored = read_all(client, prefix).await;
        let mut findings = Findings { failed: self.failed, keys: self.keys.len(), ..Findings::default() };
        let mut violations = Vec::new();
        let mut revisions = BTreeSet::new();
        for history in &self.keys {
            findings.acknowledged += history.acked.len();
            findings.unknown += usize::from(history.unknown.is_some());
            match check_key(history, stored.remove(history.key.as_bytes()).as_ref()) {
                Ok(Unknown::Executed) => findings.executed_after_all += 1,
                Ok(Unknown::NotExecuted) => {}
                Err(violation) => violations.push(violation),
            }
            for write in &history.acked {
                if !revisions.insert(write.revision) {
                    violations.push(format!("duplicate revision: {}", write.revision));
                }
            }
        }
        violations.extend(stored.keys().map(|key| format!("unknown key: {}", show(key))));
        violations.extend(of_history);
        if !violations.is_empty() {
            let shown = violations.len().min(VIOLATIONS_SHOWN);
            return Err(format!("{} violations, such as:\n{}", violations.len(), violations[..shown].join("\n")));
        }
        Ok(findings)
    }

    /// Includes overwritten values.
    async fn check_history(&self, client: &Client) -> Vec<String> {
        let all = self.keys.iter().flat_map(|history| history.acked.iter().map(move |write| (&history.key, write)));
        let all: Vec<_> = all.collect();
        let step = (all.len() / HISTORY_SAMPLES).max(1);
        let mut violations = Vec::new();
        for (key, write) in all.into_iter().step_by(step) {
            let answer = client.get(key.as_str()).revision(write.revision).await;
            let found = answer.map(|answer| answer.kvs.first().map(|kv| (number_of(kv), kv.mod_revision)));
            match found {
                Ok(Some(found)) if found == (write.number, write.revision) => {}
                found => violations
                    .push(format!("wrong value: {key} at revision {}: {found:?}, expected {write:?}", write.revision)),
            }
        }
        violations
    }
}

enum Unknown {
    Executed,
    /// Not executed, or there was no such write.
    NotExecuted,
}

fn check_key(history: &KeyHistory, stored: Option<&KeyValue>) -> Result<Unknown, String> {
    let key = &history.key;
    let Some(stored) = stored else {
        let last = history.acked.last();
        return last.map_or(Ok(Unknown::NotExecuted), |last| Err(format!("key lost: {key}; acknowledged: {last:?}")));
    };
    let (number, version) = (number_of(stored), usize::try_from(stored.version).unwrap_or(0));
    let reported = format!("{key} holds {number} (version {version}, revision {})", stored.mod_revision);
    let is_unknown = history.unknown == Some(number);
    let expected = history.acked.len() + usize::from(is_unknown);
    match history.acked.last() {
        _ if version != expected => Err(format!("{reported}; expected version {expected}")),
        _ if is_unknown => Ok(Unknown::Executed),
        Some(last) if (last.number, last.revision) == (number, stored.mod_revision) => Ok(Unknown::NotExecuted),
        last => Err(format!("{reported}; last acknowledged: {last:?}")),
    }
}

/// 0 for a value of another origin.
fn number_of(kv: &KeyValue) -> u64 {
    std::str::from_utf8(&kv.value).ok().and_then(|text| text.trim_end().parse().ok()).unwrap_or(0)
}

fn show(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

/// All pages are read at one revision.
async fn read_all(client: &Client, prefix: &str) -> BTreeMap<Vec<u8>, KeyValue> {
    let mut all = BTreeMap::new();
    let end = holdfast_client::prefix_end(prefix.as_bytes());
    let mut from = prefix.as_bytes().to_vec();
    let mut revision = 0;
    loop {
        let page = until(WAIT_TIMEOUT, "page of the keys that were written", || async {
            let get = client.get(from.clone()).range(end.to_vec()).limit(PAGE_KEYS).revision(revision);
            get.await.map_err(|error| error.to_string())
        })
        .await;
        if revision == 0 {
            revision = page.header.unwrap_or_default().revision;
        }
        let Some(last) = page.kvs.last() else { return all };
        // The next key after the last one.
        from = [last.key.as_ref(), b"\0"].concat();
        all.extend(page.kvs.into_iter().map(|kv| (kv.key.to_vec(), kv)));
        if !page.more {
            return all;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key_history(acked: &[u64], unknown: Option<u64>) -> KeyHistory {
        let acked = acked.iter().map(|number| AckedWrite { number: *number, revision: 100 + *number as i64 });
        KeyHistory { key: "k".to_owned(), acked: acked.collect(), unknown }
    }

    fn stored(number: u64, version: i64) -> KeyValue {
        let mod_revision = 100 + number as i64;
        KeyValue { value: format!("{number:<10}").into(), version, mod_revision, ..KeyValue::default() }
    }

    #[test]
    fn stored_acknowledged_writes_pass() {
        assert!(check_key(&key_history(&[], None), None).is_ok());
        assert!(check_key(&key_history(&[], Some(1)), None).is_ok());
        assert!(check_key(&key_history(&[1, 3], None), Some(&stored(3, 2))).is_ok());
        assert!(matches!(check_key(&key_history(&[1, 3], Some(4)), Some(&stored(4, 3))), Ok(Unknown::Executed)));
        assert!(matches!(check_key(&key_history(&[1, 3], Some(4)), Some(&stored(3, 2))), Ok(Unknown::NotExecuted)));
    }

    #[test]
    fn lost_and_duplicate_writes_are_reported() {
        assert!(check_key(&key_history(&[1], None), None).is_err(), "lost");
        assert!(check_key(&key_history(&[1, 2], None), Some(&stored(1, 1))).is_err(), "the last one lost");
        assert!(check_key(&key_history(&[1, 2, 3], None), Some(&stored(3, 2))).is_err(), "one in the middle lost");
        assert!(check_key(&key_history(&[1, 2], None), Some(&stored(2, 3))).is_err(), "executed twice");
        assert!(check_key(&key_history(&[1], Some(2)), Some(&stored(2, 3))).is_err(), "the unknown one executed twice");
        assert!(check_key(&key_history(&[1, 3], None), Some(&stored(2, 3))).is_err(), "a failed one executed");
        let moved = KeyValue { mod_revision: 7, ..stored(2, 2) };
        assert!(check_key(&key_history(&[1, 2], None), Some(&moved)).is_err(), "the answer named another revision");
    }
}
