//! Syncs the Raft log's last index records when no further batch does.

use std::sync::{Arc, Weak};
use std::time::Duration;

use holdfast_base::env::Halt;
use holdfast_base::rt;
use holdfast_store::wal::Wal;
use tokio::sync::mpsc;

/// The log is idle if no batch was written for one to two times this long.
const IDLE_INTERVAL: Duration = Duration::from_millis(5);

/// Gets a message after each batch, until the flusher ends. Appends do not wait for this sync, as it has its own thread
/// and holds no lock.
pub(crate) async fn run(log: Weak<Wal>, mut batches: mpsc::Receiver<()>, halt: Halt) {
    while batches.recv().await.is_some() {
        let Some(log) = wait_until_idle(&log).await else { return };
        match rt::spawn_blocking(move || log.sync_index_records()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return halt.trigger(&format!("wal write failed: {error}")),
            Err(panicked) => return halt.trigger(&format!("wal index sync failed: {panicked}")),
        }
    }
}

/// `None` if the log is gone.
async fn wait_until_idle(log: &Weak<Wal>) -> Option<Arc<Wal>> {
    let mut before = None;
    loop {
        let log = log.upgrade()?;
        let written = log.batches_if_idle();
        if written.is_some() && written == before {
            return Some(log);
        }
        before = written;
        drop(log);
        rt::sleep(IDLE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::Bytes;
    use holdfast_base::env::FaultyDisk;
    use holdfast_base::rt::Rt;
    use holdfast_base::types::{ClusterId, LogId, MemberId};
    use holdfast_store::wal::{RawEntry, WalIdentity, WalOptions};
    use openraft_rt::AsyncRuntime as _;

    use super::*;

    fn open(disk: &FaultyDisk) -> Arc<Wal> {
        let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        let options = WalOptions { slots: 64, data_bytes: 4096, ..WalOptions::default() };
        Arc::new(Wal::open(Arc::new(disk.clone()), Path::new("/log"), options, identity).unwrap().0)
    }

    fn write(log: &Wal, index: u64) {
        log.append(&[RawEntry { log_id: LogId { term: 1, index }, kind: 1, payload: Bytes::new() }]).unwrap();
        log.sync().unwrap();
    }

    #[test]
    fn each_idle_period_has_one_sync() {
        let disk = FaultyDisk::new(1);
        let log = open(&disk);
        write(&log, 0);
        let (batch_written, batches) = mpsc::channel(1);
        let syncing = run(Arc::downgrade(&log), batches, Halt::new(|_| {}));
        Rt::run(async move {
            let syncing = rt::spawn(syncing);
            for index in 1..4 {
                write(&log, index);
                let before = disk.counters().syncs;
                for _ in 0..3 {
                    batch_written.send(()).await.unwrap();
                }
                // The last message is received after the sync.
                batch_written.reserve().await.unwrap();
                rt::sleep(IDLE_INTERVAL * 5).await;
                assert_eq!(disk.counters().syncs, before + 1);
            }
            drop(batch_written);
            rt::timeout(Duration::from_secs(10), syncing).await.expect("it ends with the flusher").unwrap();
        });
    }

    #[test]
    fn failed_sync_halts_the_node() {
        let disk = FaultyDisk::new(1);
        let log = open(&disk);
        write(&log, 0);
        disk.fail_next_sync();
        let (batch_written, batches) = mpsc::channel(1);
        batch_written.try_send(()).unwrap();
        let halt = Halt::new(|_| {});
        let seen = halt.clone();
        let syncing = run(Arc::downgrade(&log), batches, halt);
        Rt::run(async move { rt::timeout(Duration::from_secs(10), syncing).await.expect("it ends") });
        assert!(seen.is_triggered() && log.sync().is_err());
    }
}
