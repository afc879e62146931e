//! The choice of an endpoint within one cluster.

use super::*;

fn endpoints(addresses: &[&str]) -> Endpoints {
    Endpoints::new(addresses.iter().map(|&address| address.to_owned()).collect()).expect("not empty")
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
    rt::sleep(EARLY_PROBE_INTERVAL).await;
    assert_eq!(acquired().as_ref(), Some(&other.address));
}

#[tokio::test]
async fn writes_prefer_healthy_leader() {
    let endpoints = endpoints(&["a", "b", "c"]);
    let sticky = endpoints.pick(&Target::Any).address.clone();
    let leader = endpoints.all().into_iter().find(|slot| slot.address != sticky).expect("three");
    leader.record_response(Some(7));
    assert_eq!(endpoints.pick(&Target::Leader).address, sticky, "no member reported that 7 leads");
    endpoints.set_leader(Some(7));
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
    endpoints.set_leader(Some(2));
    endpoints.replace(vec!["http://c".into(), "http://b".into()], 0);
    assert_eq!(endpoints.leader_address().as_deref(), Some("http://b"));
    endpoints.replace(vec![], 0);
    assert_eq!(endpoints.addresses().len(), 2, "an empty list of members is nonsense, not an instruction");
}

#[test]
fn new_term_is_reported_once() {
    let endpoints = endpoints(&["a"]);
    assert_eq!(endpoints.update_term(1, 3), TermChange::NewTerm);
    assert_eq!(endpoints.update_term(1, 3), TermChange::Unchanged);
    assert_eq!(endpoints.update_term(1, 2), TermChange::Unchanged);
    assert_eq!(endpoints.update_term(2, 2), TermChange::NewTerm, "of another cluster");
}
