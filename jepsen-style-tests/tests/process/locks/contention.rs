//! Many clients that wait for one lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::Instant;

use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec};

use super::stubs::{LONG_TTL_S, Stubs, created, lease, queue_of};

const WAITERS: usize = 1000;
/// Allowed by every server.
const CALLS_ON_A_CONNECTION: usize = 100;

/// Checked by each lock holder.
#[derive(Default)]
struct CriticalSection {
    inside: AtomicUsize,
    passed: AtomicUsize,
    newest: AtomicI64,
}

/// Each client waits only for its predecessor. If every release woke all waiters, this would take minutes.
#[tokio::test(flavor = "multi_thread")]
async fn lock_serves_a_thousand_waiters() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    let client = cluster.client();
    let first = Stubs::of(&cluster, 0).await;
    let holder = lease(&client, LONG_TTL_S).await;
    let held = first.acquire("crowd", holder).await.expect("locked").into_inner();

    let section = Arc::new(CriticalSection::default());
    let mut crowd = Vec::new();
    for group in 0..WAITERS / CALLS_ON_A_CONNECTION {
        let stubs = Stubs::of(&cluster, group % 3).await;
        for _ in 0..CALLS_ON_A_CONNECTION {
            let (client, stubs, section) = (client.clone(), stubs.clone(), Arc::clone(&section));
            crowd.push(tokio::spawn(async move {
                let own = lease(&client, LONG_TTL_S).await;
                let held = stubs.acquire("crowd", own).await.expect("its turn comes").into_inner();
                assert_eq!(section.inside.fetch_add(1, Ordering::SeqCst), 0, "two hold the lock");
                let token = created(&client, &held.key).await;
                assert!(section.newest.swap(token, Ordering::SeqCst) < token, "out of turn");
                section.passed.fetch_add(1, Ordering::SeqCst);
                section.inside.fetch_sub(1, Ordering::SeqCst);
                stubs.release(&held.key).await.expect("unlocked");
            }));
        }
    }
    queue_of(&client, "crowd", WAITERS as i64 + 1).await;
    let begun = Instant::now();
    first.release(&held.key).await.expect("unlocked");
    for waiter in crowd {
        waiter.await.expect("no panic");
    }
    assert_eq!(section.passed.load(Ordering::SeqCst), WAITERS);
    let ms = begun.elapsed().as_millis();
    println!("{WAITERS} waiters had the lock one after another in {ms} ms");
    queue_of(&client, "crowd", 0).await;
}
