//! RocksDB stops when a flush finds the disk full, and must resume when there is space.

use holdfast_jepsen::testbed::process::{SmallDisk, WAIT_TIMEOUT, until};
use holdfast_store::storage::{Batch, Column, EngineFactory, RocksEngineFactory, is_no_space};

const DISK_MB: u64 = 300;

#[tokio::test(flavor = "multi_thread")]
async fn repeated_flushes_on_a_full_disk_do_not_delay_the_resume() {
    let Some(disk) = SmallDisk::mount_or_skip(DISK_MB) else { return };
    let engine = RocksEngineFactory::default().open(&disk.root().join("state")).expect("an empty disk");
    let mut batch = Batch::default();
    // Does not compress, so that it fits into no block that is left.
    let value: Vec<u8> = (0..1_u64 << 20).flat_map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes()).collect();
    batch.put(Column::History, "key", value);
    engine.write(batch).expect("a write to memory");
    disk.fill(0);
    for _ in 0..2 * WAIT_TIMEOUT.as_secs() {
        let error = engine.flush().expect_err("the disk is full");
        assert!(is_no_space(&error), "{error}");
    }
    disk.clear();
    until(WAIT_TIMEOUT, "successful flush", || async { engine.flush().map_err(|error| error.to_string()) }).await;
}
