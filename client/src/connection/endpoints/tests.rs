//! The choice of an endpoint within one cluster.

use holdfast_proto::etcdserverpb::ResponseHeader;

use super::*;

fn endpoints(addresses: &[&str]) -> Endpoints {
    Endpoints::new(addresses.iter().map(|&address| address.to_owned()).collect()).expect("not empty")
}

fn name_leader(endpoints: &Endpoints, leader_id: u64) {
    endpoints.all().iter().for_each(|slot| _ = endpoints.record_cluster(slot, 0));
    endpoints.record_leader(&ResponseHeader { leader_id, ..ResponseHeader::default() });
}

#[tokio::test]
async fn endpoint_is_kept_until_it_fails() {
    let endpoints = endpoints(&["a", "b", "c"]);
    let first = endpoints.pick(&Target::Any);
    assert_eq!(endpoints.pick(&Target::Any).address, first.address);
    first.record_failure(&not_connected("refused"));
    let second = endpoints.pick(&Target::Any);
    assert_ne!(second.address, first.address);
    endpoints.close_breaker(&first);
    assert_eq!(endpoints.pick(&Target::Any).address, second.address, "no running back");
}

#[tokio::test(start_paused = true)]
async fn early_probes_take_turns_when_all_breakers_are_open() {
    let endpoints = endpoints(&["a", "b"]);
    let tired = endpoints.pick(&Target::Any);
    tired.record_failure(&not_connected("refused"));
    rt::sleep(Duration::from_millis(10)).await;
    let other = endpoints.pick(&Target::Any);
    other.record_failure(&not_connected("refused"));
    let acquired = || endpoints.acquire(&Target::Any).ok().map(|slot| slot.address.clone());
    assert_eq!(acquired().as_ref(), Some(&tired.address));
    assert_eq!(acquired(), None);
    rt::sleep(EARLY_PROBE_INTERVAL_MIN).await;
    assert_eq!(acquired().as_ref(), Some(&other.address));
}

#[tokio::test]
async fn writes_prefer_healthy_leader() {
    let endpoints = endpoints(&["a", "b", "c"]);
    let sticky = endpoints.pick(&Target::Any).address.clone();
    let leader = endpoints.all().into_iter().find(|slot| slot.address != sticky).expect("three");
    leader.record_response(Some(7));
    assert_eq!(endpoints.pick(&Target::Leader).address, sticky, "no member reported that 7 leads");
    name_leader(&endpoints, 7);
    assert_eq!(endpoints.pick(&Target::Leader).address, leader.address);
    assert_eq!(endpoints.pick(&Target::Any).address, sticky);
    leader.record_failure(&not_connected("refused"));
    assert_eq!(endpoints.pick(&Target::Leader).address, sticky);
}

#[tokio::test]
async fn replacing_endpoints_keeps_state_of_unchanged_ones() {
    let endpoints = endpoints(&["a", "http://b", " a/ ", ""]);
    assert_eq!(endpoints.addresses(), ["a", "http://b"]);
    endpoints.all()[1].record_response(Some(2));
    name_leader(&endpoints, 2);
    endpoints.replace(vec!["http://c".into(), "http://b".into()], 0);
    assert_eq!(endpoints.leader_address().as_deref(), Some("http://b"));
    endpoints.replace(vec![], 0);
    assert_eq!(endpoints.addresses().len(), 2, "an empty list of members is nonsense, not an instruction");
}

#[test]
fn new_term_is_reported_once_and_an_old_one_names_no_leader() {
    let endpoints = endpoints(&["a"]);
    endpoints.record_cluster(&endpoints.all()[0], 1);
    let record = |cluster_id, raft_term, leader_id| {
        let header = ResponseHeader { cluster_id, raft_term, leader_id, ..ResponseHeader::default() };
        let change = endpoints.record_leader(&header);
        (change, endpoints.state.lock().leader(rt::Instant::now()).map(|leader| leader.member_id))
    };
    assert_eq!(record(1, 3, 7), (TermChange::NewTerm, Some(7)));
    assert_eq!(record(1, 3, 0), (TermChange::Unchanged, Some(7)), "etcd 3.7 names none");
    assert_eq!(record(1, 2, 8), (TermChange::Unchanged, Some(7)));
    assert_eq!(record(1, 4, 0), (TermChange::NewTerm, None));
    assert_eq!(record(2, 2, 9), (TermChange::NewTerm, None), "of another cluster");
}

#[tokio::test]
async fn silent_endpoint_is_chosen_after_one_that_failed() {
    let endpoints = endpoints(&["a", "b"]);
    let silent = endpoints.pick(&Target::Any);
    endpoints.set_silent(&silent, true);
    let other = endpoints.pick(&Target::Any);
    other.record_failure(&not_connected("refused"));
    assert!(endpoints.should_leave(&silent));
    assert_ne!(endpoints.pick(&Target::Leader).address, silent.address);
    endpoints.set_silent(&other, true);
    assert!(!endpoints.should_leave(&silent), "there is no better one");
}
