//! Reports the loss of a lock or a leadership to its holder.
//!
//! The session reports the end of the lease. A task reports the deletion of the holder's key, which lets the next
//! client in at once. It watches the key, and also reads it at intervals, because a watch on a member that lags or
//! hangs stays silent.

use std::time::Duration;

use futures::StreamExt as _;
use holdfast_proto::mvccpb::KeyValue;
use tokio::sync::watch;

use crate::coordination::lock_queue::QueuedKey;
use crate::{Client, Error, Session, Update, rt};

/// Between two reads of a key that cannot be watched, and after a failed read.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct KeyMonitor {
    session: Session,
    loss: watch::Receiver<Option<Error>>,
    _task: rt::Task,
}

impl KeyMonitor {
    /// Drops `work` at the loss, and then returns its reason.
    pub(super) async fn unless_lost<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            biased;
            why = self.lost() => Err(why),
            result = work => Ok(result),
        }
    }

    /// The key existed at `revision`.
    pub(super) fn start(held: &QueuedKey, revision: i64) -> Self {
        let session = held.session.clone();
        let key = HeldKey {
            client: session.client().clone(),
            key: held.key.clone(),
            created: held.created,
            lease: session.lease(),
            read_interval: session.keep_alive().renewal_interval(),
        };
        let (report, loss) = watch::channel(None);
        let task = rt::spawn(async move {
            key.wait_until_gone(revision).await;
            report.send_replace(Some(Error::LockLost { key: key.key.escape_ascii().to_string() }));
        });
        Self { session, loss, _task: task }
    }

    pub(super) fn remaining(&self) -> Duration {
        if self.loss.borrow().is_some() { Duration::ZERO } else { self.session.remaining() }
    }

    pub(super) async fn lost(&self) -> Error {
        let mut loss = self.loss.clone();
        let key_lost = async { loss.wait_for(Option::is_some).await.ok()?.clone() };
        tokio::select! {
            biased;
            why = self.session.lost() => why,
            Some(why) = key_lost => why,
        }
    }
}

struct HeldKey {
    client: Client,
    key: Vec<u8>,
    created: i64,
    lease: i64,
    read_interval: Duration,
}

impl HeldKey {
    async fn wait_until_gone(&self, mut revision: i64) {
        loop {
            match rt::timeout(self.read_interval, self.watch_until_gone(revision)).await {
                Ok(Some(())) => return,
                Ok(None) => rt::sleep(POLL_INTERVAL).await,
                Err(_elapsed) => {}
            }
            // If the cluster does not answer, the session reports the loss.
            let Ok(answer) = self.client.get(self.key.clone()).await else { continue };
            if !answer.kvs.first().is_some_and(|kv| self.is_intact(kv)) {
                return;
            }
            revision = answer.header.unwrap_or_default().revision;
        }
    }

    /// `None` if the watch fails.
    async fn watch_until_gone(&self, revision: i64) -> Option<()> {
        let mut updates = self.client.watch(self.key.clone()).start_revision(revision + 1).await.ok()?;
        loop {
            let Update::Events { events, .. } = updates.next().await?.ok()? else { continue };
            // The key of a deletion has no create revision.
            if events.iter().filter_map(|event| event.kv.as_ref()).any(|kv| !self.is_intact(kv)) {
                return Some(());
            }
        }
    }

    /// With another lease, the key could expire although the session is renewed.
    fn is_intact(&self, kv: &KeyValue) -> bool {
        kv.create_revision == self.created && kv.lease == self.lease
    }
}
