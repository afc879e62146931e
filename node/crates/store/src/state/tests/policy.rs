//! Limits of storage, and switches.

use holdfast_base::rt::TestRng;
use holdfast_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest};
use holdfast_proto::log::policy_change::Change;
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::log::{Command, LimitChange};
use holdfast_proto::v1::switch::Feature;
use holdfast_proto::v1::{Limit, LimitStatus, SetSwitchRequest, Switch, Tenant, tenant};

use super::member::{Member, put};
use super::random_commands::RandomRequests as _;
use super::rows;
use crate::policy::{self, Usage};
use crate::state::command;
use crate::storage::Column;

const PREFIX: &str = "a";

fn tenant() -> Option<Tenant> {
    Some(Tenant { tenant: Some(tenant::Tenant::Prefix(PREFIX.into())) })
}

fn count(member: &Member) -> Usage {
    policy::count_usage(&*member.engine.view(), &[policy::range_of_prefix(&PREFIX.into())]).unwrap()
}

fn tracked(member: &Member) -> Usage {
    Usage::load(&*member.engine.view(), tenant().as_ref()).unwrap()
}

/// With the usage of this moment.
fn set_limit(member: &Member, keys: u64, stored_bytes: u64) -> Command {
    let ranges = if keys + stored_bytes > 0 { vec![policy::range_of_prefix(&PREFIX.into())] } else { Vec::new() };
    let (limit, usage) = (Some(Limit { tenant: tenant(), keys, stored_bytes, ..Limit::default() }), count(member));
    let status = Some(LimitStatus { limit, ranges, used_keys: usage.keys, used_bytes: usage.bytes });
    command::policy_change(Change::Limit(LimitChange { status, counted_revision: member.revision() }))
}

#[test]
fn only_growth_beyond_a_limit_is_rejected() {
    let mut member = Member::new();
    member.apply_all(vec![put("a1", 10), put("a2", 10), put("a3", 10)]);
    member.apply(set_limit(&member, 2, 50));
    let full = Some(Reason::StorageLimit);
    let writes = [put("a4", 0), put("a1", 24), put("a1", 25), put("b", 100), put("a1", 0)];
    assert_eq!(writes.map(|write| member.rejection(write)), [full, None, full, None, None]);
    assert_eq!((tracked(&member), member.revision()), (Usage { keys: 3, bytes: 26 }, 7));
    member.apply(command::delete_range(DeleteRangeRequest { key: "a2".into(), range_end: "b".into(), prev_kv: false }));
    assert_eq!([put("a4", 0), put("a5", 0)].map(|write| member.rejection(write)), [None, full]);
    member.apply(set_limit(&member, 0, 0));
    assert_eq!(member.rejection(put("a5", 0)), None);
    assert!(!rows(&*member.engine.view(), Column::Meta).iter().any(|(key, _)| policy::is_own_row(key)));
}

#[test]
fn usage_is_exact_although_writes_went_on_while_it_was_counted() {
    let (mut limited, mut used) = (0, 0);
    for seed in 0..200 {
        let (mut rng, mut member) = (TestRng::new(seed), Member::new());
        let mut write = |member: &mut Member| {
            let commands = (0..10).map(|_| rng.command(member.revision(), 1)).collect();
            member.apply_all(commands);
        };
        write(&mut member);
        let change = set_limit(&member, 3, 1000);
        write(&mut member);
        if member.rejection(change).is_none() {
            for _ in 0..5 {
                assert_eq!(tracked(&member), count(&member), "seed {seed}");
                used += tracked(&member).keys;
                write(&mut member);
            }
            limited += 1;
        }
    }
    assert!(limited > 100 && used > 100, "{limited} limits, {used} keys");
}

#[test]
fn count_from_before_a_compaction_is_rejected() {
    let mut member = Member::new();
    member.apply(put("a", 1));
    let change = set_limit(&member, 1, 0);
    member.apply_all(vec![put("a", 2), command::compact(CompactionRequest { revision: 3, physical: false })]);
    assert_eq!(member.rejection(change), Some(Reason::PolicyRejected));
}

#[test]
fn switch_keeps_its_first_time_and_its_last_reason() {
    let mut member = Member::new();
    let mut turn = |is_on, reason: &str| {
        member.unix_ms += 5000;
        let switch = Switch { feature: Feature::LargeRanges.into(), reason: reason.to_owned(), ..Switch::default() };
        member.apply(command::policy_change(Change::Switch(SetSwitchRequest { switch: Some(switch), is_on })));
        let off = policy::load(&*member.engine.view()).unwrap().switches_off;
        off.into_iter().map(|switch| (switch.reason, switch.since_unix_s)).collect::<Vec<_>>()
    };
    assert_eq!(turn(false, "first"), [("first".to_owned(), 1_000_005)]);
    assert_eq!(turn(false, "second"), [("second".to_owned(), 1_000_005)]);
    assert_eq!(turn(true, ""), []);
}
