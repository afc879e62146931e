//! A holder that is cut off reports its loss before the next one starts.
//!
//! Workers on machines of their own compete for one lock with the Rust client, and work until `lost` returns. The
//! holder is cut off again and again: at any moment, right after a slow renewal, or during a change of leader.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use holdfast_client::{Lock, Options};
use holdfast_jepsen::testbed::sim::{self, ActiveMutant, SimCluster, Trace};
use madsim::net::NetSim;
use madsim::rand::{Rng, thread_rng};
use madsim::runtime::Handle;
use madsim::task::NodeId;
use madsim::time::{Instant, sleep};
use parking_lot::Mutex;

use super::{connect, start};
use crate::{SCENARIO_TIMEOUT, number, under_many_seeds};

const WORKERS: u8 = 3;
const TTL: Duration = Duration::from_secs(9);
/// The faults of the rounds, which repeat.
const FAULTS: [Fault; 4] = [Fault::SlowRenewal, Fault::None, Fault::SlowRenewal, Fault::LeaderIsolated];
const ROUNDS: usize = 6;
const NEXT_HOLDER_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// `Response` is the planted bug: the client counts the TTL from the response to a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CountFrom {
    Request,
    Response,
}

/// What happens just before the holder is cut off.
#[derive(Clone, Copy, Debug)]
enum Fault {
    None,
    SlowRenewal,
    LeaderIsolated,
}

#[derive(Clone)]
struct Holder {
    worker: usize,
    lock: Arc<Lock>,
}

#[derive(Default)]
struct Workshop {
    working: Option<Holder>,
    /// A worker has started while another one was working.
    overlap: Option<String>,
}

async fn work(worker: usize, members: usize, count_from: CountFrom, workshop: Arc<Mutex<Workshop>>) {
    // So that a slow renewal is not given up.
    let options = Options { read_attempt_timeout: TTL / 3, ..Options::default() };
    let client = connect(0..members, options);
    if count_from == CountFrom::Response {
        client.count_leases_from_response();
    }
    loop {
        let Ok(lock) = client.lock("jobs", TTL.as_secs().cast_signed()).await.map(Arc::new) else {
            sleep(10 * POLL_INTERVAL).await;
            continue;
        };
        let earlier = workshop.lock().working.replace(Holder { worker, lock: Arc::clone(&lock) });
        if let Some(earlier) = earlier {
            workshop.lock().overlap = Some(format!("two holders: workers {} and {worker}", earlier.worker));
        }
        lock.lost().await;
        workshop.lock().working.take_if(|holder| holder.worker == worker);
    }
}

/// Waits until a worker has a greater token than `token`.
async fn next_holder(workshop: &Mutex<Workshop>, token: i64) -> Holder {
    let begun = Instant::now();
    loop {
        if let Some(overlap) = workshop.lock().overlap.clone() {
            panic!("{overlap}");
        }
        if let Some(holder) = workshop.lock().working.clone().filter(|holder| holder.lock.token() > token) {
            return holder;
        }
        assert!(begun.elapsed() < NEXT_HOLDER_TIMEOUT, "no worker has got the lock");
        sleep(POLL_INTERVAL).await;
    }
}

/// Holds back the response to the next renewal, and returns when the lease was renewed.
async fn delay_renewal(lock: &Lock, machine: NodeId) {
    // The next renewal is sent a third of the TTL after the last one.
    while lock.remaining() > TTL * 2 / 3 {
        sleep(POLL_INTERVAL).await;
    }
    NetSim::current().clog_node_in(machine);
    sleep(Duration::from_millis(thread_rng().gen_range(500..2500))).await;
    let before = lock.remaining();
    NetSim::current().unclog_node_in(machine);
    while !lock.remaining().is_zero() && lock.remaining() <= before {
        sleep(POLL_INTERVAL).await;
    }
}

async fn holders_take_turns(trace: Trace, count_from: CountFrom) {
    let (cluster, workshop) = (start(&trace).await, Arc::new(Mutex::new(Workshop::default())));
    let start_worker = |worker: u8| {
        let address = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 101 + worker));
        let machine = Handle::current().create_node().name(format!("worker{worker}")).ip(address).build();
        machine.spawn(work(worker.into(), cluster.len(), count_from, Arc::clone(&workshop)));
        machine.id()
    };
    let machines: Vec<_> = (0..WORKERS).map(start_worker).collect();
    let mut holder = next_holder(&workshop, 0).await;
    for fault in FAULTS.into_iter().cycle().take(ROUNDS) {
        let (machine, token) = (machines[holder.worker], holder.lock.token());
        sleep(Duration::from_millis(thread_rng().gen_range(0..4000))).await;
        let isolated = inject(&cluster, fault, holder, machine).await;
        trace.log(format!("the holder of token {token} is cut off, after {fault:?}"));
        NetSim::current().clog_node(machine);
        holder = next_holder(&workshop, token).await;
        NetSim::current().unclog_node(machine);
        isolated.into_iter().for_each(|member| cluster.reconnect(member));
    }
    trace.log(format!("{ROUNDS} holders have stopped in time"));
}

/// Returns the member that it has isolated.
async fn inject(cluster: &SimCluster, fault: Fault, holder: Holder, machine: NodeId) -> Option<usize> {
    match fault {
        Fault::None => None,
        Fault::SlowRenewal => {
            delay_renewal(&holder.lock, machine).await;
            None
        }
        Fault::LeaderIsolated => {
            let leader = cluster.wait_leader(None).await;
            cluster.isolate(leader);
            sleep(Duration::from_millis(thread_rng().gen_range(0..4000))).await;
            Some(leader)
        }
    }
}

#[test]
fn holders_take_turns_under_many_seeds() {
    under_many_seeds(|trace| holders_take_turns(trace, CountFrom::Request));
}

/// Proves that the test above can fail.
#[test]
fn holders_that_count_from_the_response_are_found() {
    let (first, scenario) = (number("HOLDFAST_SIM_SEED", 1), |trace| holders_take_turns(trace, CountFrom::Response));
    let mut runs =
        (first..first + 20).map(|seed| sim::try_run(seed, SCENARIO_TIMEOUT, ActiveMutant::default(), scenario));
    assert!(runs.any(|run| run.panic.is_some_and(|message| message.contains("two holders"))));
}
