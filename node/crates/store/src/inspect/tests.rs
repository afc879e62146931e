//! The answers are compared with a plain list of all events.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_base::types::{FeatureLevel, LeaseId};
use holdfast_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
};
use holdfast_proto::log::{Caller, Command};
use holdfast_proto::v1::author::Cause;
use holdfast_proto::v1::{
    DiffRequest, HistoryRequest, KeyUsage, ListLeasesRequest, ListRequest, LocksRequest, UsageRequest,
};

use super::*;
use crate::lease::Checkpoint;
use crate::mvcc::{self, RangeCounts, author};
use crate::state::command;
use crate::state::tests::member::Member;

fn with_authors() -> Member {
    let mut member = Member::new();
    member.apply(command::raise_feature_level(FeatureLevel::AUTHORS));
    member
}

fn by(user: &str, command: Command) -> Command {
    let client_address = author::encode_address("10.0.0.7:99".parse().unwrap()).into();
    Command { caller: Some(Caller { user: user.to_owned(), ..Caller::default() }), client_address, ..command }
}

fn put(key: &str, value: &str, lease: i64) -> Command {
    command::put(PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), lease, ..Default::default() })
}

fn delete(key: &str) -> Command {
    command::delete_range(DeleteRangeRequest { key: key.to_owned().into(), ..DeleteRangeRequest::default() })
}

fn grant(id: i64) -> Command {
    command::lease_grant(LeaseGrantRequest { id, ttl: 60 }, Duration::ZERO)
}

fn only(prefixes: &[&'static str]) -> KeySet {
    KeySet::of(prefixes.iter().map(|it| ((*it).into(), KeyRange::of_prefix((*it).into()).excluded_end())).collect())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// The events of each key: revision and value.
type Model = BTreeMap<String, Vec<(i64, Option<String>)>>;

/// Half of the writes are made before the feature level has sizes. Returns the events that `readable` covers.
fn random_state(seed: u64, readable: &KeySet) -> (Member, Model) {
    let (mut member, mut model, mut random) = (Member::new(), Model::new(), seed);
    let mut below = |end: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        ((random >> 33) % end) as usize
    };
    for step in 0..300 {
        if step == 150 {
            member.apply(command::raise_feature_level(FeatureLevel::AUTHORS));
        }
        let key: String = (0..=below(4)).map(|_| ['a', 'b', '/', '\0'][below(4)]).collect();
        let (value, before) = ((below(4) > 0).then(|| "v".repeat(below(3) * 40)), member.revision());
        member.apply(value.as_ref().map_or_else(|| delete(&key), |value| put(&key, value, 0)));
        if member.revision() > before && readable.contains(key.as_bytes()) {
            model.entry(key).or_default().push((member.revision(), value));
        }
    }
    (member, model)
}

fn value_at(events: &[(i64, Option<String>)], revision: i64) -> Option<&String> {
    events.iter().rfind(|(at, _)| *at <= revision)?.1.as_ref()
}

fn child_of(key: &str, prefix: &str) -> Option<(String, bool)> {
    let end = key.strip_prefix(prefix)?.find('/').map(|at| prefix.len() + at + 1);
    Some((key[..end.unwrap_or(key.len())].to_owned(), end.is_some()))
}

fn for_random_states(check: impl Fn(&dyn View, &KeySet, &Model, &'static str)) {
    for (seed, readable) in (0..12).zip([KeySet::all(), only(&["a/a", "a/b", "b", "/\0"])].iter().cycle()) {
        let (member, model) = random_state(seed, readable);
        ["", "a", "a/", "/"].into_iter().for_each(|prefix| check(&*member.engine.view(), readable, &model, prefix));
    }
}

#[test]
fn pages_of_a_list_have_each_readable_child_once() {
    for_random_states(|view, readable, model, prefix| {
        for revision in [100, mvcc::revision(view).unwrap().0] {
            let mut expected = BTreeMap::new();
            let live = model.iter().filter(|(_, events)| value_at(events, revision).is_some());
            live.filter_map(|(key, _)| child_of(key, prefix)).for_each(|it| *expected.entry(it).or_insert(0) += 1);
            let mut request = ListRequest { prefix: prefix.into(), revision, limit: 2, ..ListRequest::default() };
            let mut found = Vec::new();
            loop {
                let page = list(view, readable, &RangeCounts::default(), &request).unwrap();
                assert!(page.entries.len() <= 2 && (page.next_key.is_empty() || readable.contains(&page.next_key)));
                found.extend(page.entries.iter().map(|entry| ((text(&entry.name), entry.is_prefix), entry.keys)));
                request.start_key = page.next_key;
                if request.start_key.is_empty() {
                    break;
                }
            }
            assert_eq!(found, Vec::from_iter(expected), "{prefix:?} at {revision}");
        }
    });
}

#[test]
fn usage_has_the_sums_of_the_readable_keys() {
    for_random_states(|view, readable, model, prefix| {
        let mut expected = BTreeMap::<_, [u64; 4]>::new();
        for (key, events) in model {
            let Some(sums) = child_of(key, prefix).map(|child| expected.entry(child).or_default()) else { continue };
            for (position, (_, value)) in events.iter().enumerate() {
                let first = if position + 1 == events.len() && value.is_some() { 0 } else { 2 };
                sums[first] += 1;
                sums[first + 1] += (key.len() + value.as_ref().map_or(0, String::len)) as u64;
            }
        }
        let sums = |it: &KeyUsage| [it.keys, it.bytes, it.history_versions, it.history_bytes];
        let found =
            usage(view, readable, &UsageRequest { prefix: prefix.into(), limit: 3, ..Default::default() }).unwrap();
        let total: [u64; 4] = std::array::from_fn(|at| expected.values().map(|sums| sums[at]).sum());
        assert_eq!(sums(&found.total.unwrap()), total);
        assert_eq!(found.omitted_children as usize, expected.len().saturating_sub(3));
        let mut expected = Vec::from_iter(expected);
        expected.sort_by_key(|(_, sums)| std::cmp::Reverse(sums[1] + sums[3]));
        expected.truncate(3);
        assert_eq!(
            Vec::from_iter(found.children.iter().map(|it| ((text(&it.name), it.is_prefix), sums(it)))),
            expected
        );
    });
}

#[test]
fn pages_of_a_diff_have_each_changed_key_once() {
    [false, true].into_iter().for_each(check_diffs);
}

fn check_diffs(with_transient: bool) {
    for_random_states(|view, readable, model, prefix| {
        let (from_revision, to_revision) = (60, 200);
        let changes = model.iter().filter(|(key, _)| key.starts_with(prefix)).map(|(key, events)| {
            let writes = events.iter().filter(|(at, _)| (from_revision + 1..=to_revision).contains(at)).count() as u64;
            (key.clone(), [from_revision, to_revision].map(|at| value_at(events, at).cloned()), writes)
        });
        let changes = changes.filter(|(_, values, _)| with_transient || values.iter().any(Option::is_some));
        let expected: Vec<_> = changes.filter(|(_, _, writes)| *writes > 0).collect();
        let mut request =
            DiffRequest { prefix: prefix.into(), from_revision, to_revision, with_transient, ..DiffRequest::default() };
        let mut found = Vec::new();
        loop {
            let page = diff(view, readable, &request).unwrap();
            for change in page.changes {
                let key = text(&change.after.as_ref().unwrap().kv.as_ref().unwrap().key);
                let values =
                    [change.before, change.after].map(|it| Some(text(&it.filter(|it| !it.is_deletion)?.kv?.value)));
                assert_eq!(change.is_value_equal, values[0].is_some() && values[0] == values[1]);
                found.push((key, values, change.writes));
            }
            request.start_key = page.next_key;
            if request.start_key.is_empty() {
                break;
            }
        }
        assert_eq!(found, expected, "{prefix:?}");
    });
}

#[test]
fn largest_are_the_longest_prefixes_with_a_tenth() {
    let mut member = with_authors();
    for number in 0..20 {
        member.apply(by("ann", put(&format!("/r/events/{number}/x"), &"v".repeat(300), 0)));
        member.apply(put(&format!("/r/{number}"), &"v".repeat(10), 0));
        member.apply(put("/r/pods/leader", &"v".repeat(100), 0));
    }
    member.apply(by("bob", delete("/r/events/0/x")));
    let largest = usage(&*member.engine.view(), &KeySet::all(), &UsageRequest::default()).unwrap().largest;
    let names: Vec<_> = largest.iter().map(|it| (text(&it.name), it.is_prefix)).collect();
    assert_eq!(names, [("/r/events/".to_owned(), true), ("/r/pods/leader".to_owned(), false)]);
    assert_eq!(largest[0].last_author.as_ref().unwrap().user, "ann");
    assert_eq!(largest[0].deletion_author, None, "keys are left");
}

#[test]
fn usage_of_a_deleted_key_names_its_writer_and_its_deleter() {
    let mut member = with_authors();
    member.apply(by("ann", put("k", "v", 0)));
    member.apply(by("bob", delete("k")));
    let usage = usage(&*member.engine.view(), &KeySet::all(), &UsageRequest::default()).unwrap();
    let key = &usage.children[0];
    assert_eq!([&key.last_author, &key.deletion_author].map(|it| it.as_ref().unwrap().user.as_str()), ["ann", "bob"]);
}

#[test]
fn prefix_of_several_heavy_ones_ranks_by_their_sum() {
    let (mut tree, mut heavy) = (PrefixTree::new(b"", b'/'), HeavyPrefixes::new(10));
    for (key, weight) in [("/r/a/1", 15), ("/r/a/2", 15), ("/r/a/3", 14), ("/r/a/4", 14), ("/r/b/1", 40), ("/r/c", 2)] {
        tree.add(key.as_bytes(), weight, &mut |node| heavy.add(node, node.sum));
    }
    tree.finish(&mut |node| heavy.add(node, node.sum));
    let names: Vec<_> = heavy.finish().iter().map(|node| text(&node.name)).collect();
    assert_eq!(names, ["/r/a/", "/r/b/1", "/r/a/1", "/r/a/2", "/r/a/3", "/r/a/4"]);
}

/// Revision, and user and cause if recorded.
type Written = (i64, Option<(String, Cause)>);

fn authors(member: &Member, request: &HistoryRequest) -> (Vec<Written>, bool) {
    let page = history(&*member.engine.view(), request).unwrap();
    let author = |version: &KeyVersion| version.author.as_ref().map(|author| (author.user.clone(), author.cause()));
    (page.versions.iter().map(|it| (it.kv.as_ref().unwrap().mod_revision, author(it))).collect(), page.more)
}

#[test]
fn history_has_authors_from_the_raise_on_and_outlives_compaction_for_the_current_version() {
    let mut member = Member::new();
    let raise = command::raise_feature_level(FeatureLevel::AUTHORS);
    member.apply_all(vec![by("old", put("k", "1", 0)), raise, grant(1), grant(2), by("ann", put("k", "2", 1))]);
    member.apply(command::lease_expire(&[LeaseId(1)], 1));
    member.apply(by("ann", put("k", "3", 2)));
    member.apply(by("bob", command::lease_revoke(LeaseRevokeRequest { id: 2 })));
    member.apply_all(vec![by("cy", put("k", "4", 0)), put("other", "", 0)]);
    let of = |revision, user: &str, cause| (revision, Some((user.to_owned(), cause)));
    let all = [
        of(7, "cy", Cause::Request),
        of(6, "bob", Cause::LeaseRevoked),
        of(5, "ann", Cause::Request),
        of(4, "", Cause::LeaseExpired),
        of(3, "ann", Cause::Request),
        (2, None),
    ];
    let request = HistoryRequest { key: "k".into(), ..HistoryRequest::default() };
    assert_eq!(authors(&member, &request), (all.to_vec(), false));
    let page = HistoryRequest { before_revision: 6, limit: 2, ..request.clone() };
    assert_eq!(authors(&member, &page), (all[2..4].to_vec(), true));
    let newest = history(&*member.engine.view(), &request).unwrap().versions.remove(0).author.unwrap();
    assert_eq!((newest.unix_ms, newest.address.as_str()), (member.unix_ms, "10.0.0.7:99"));
    // GC has not run, so the rows are still there.
    for (revision, kept) in [(6, 2), (8, 1)] {
        member.apply(command::compact(CompactionRequest { revision, physical: false }));
        assert_eq!(authors(&member, &request), (all[..kept].to_vec(), false));
    }
}

#[test]
fn locks_have_the_holder_that_clients_see() {
    let mut member = with_authors();
    member.apply_all((10..14).map(grant).collect());
    let writes = [("ann", "a/x/b", "", 11), ("bob", "a/x/a", "", 10), ("cy", "a/c", "", 12), ("ann", "e/d", "n1", 13)];
    for (user, key, value, lease) in writes.into_iter().chain([("bob", "e/d", "n2", 13), ("", "plain/b", "", 12)]) {
        member.apply(by(user, put(key, value, lease)));
    }
    let summary = |readable: &KeySet, limit| {
        let page = locks(&*member.engine.view(), readable, &LocksRequest { limit, ..Default::default() }).unwrap();
        let lines = page.locks.iter().map(|lock| {
            let (holder, name) = (lock.holder.as_ref().unwrap(), text(&lock.name));
            let kind = [lock.is_election, lock.is_holder_foreign].map(u8::from);
            let waiters: Vec<_> = lock.waiters.iter().map(|waiter| text(&waiter.key)).collect();
            assert_eq!(waiters.len() as u64, lock.waiter_count);
            format!("{name} {kind:?} {} {} {waiters:?}", holder.token, holder.author.as_ref().unwrap().user)
        });
        (lines.collect::<Vec<_>>(), page.more)
    };
    let all = [r#"a [0, 1] 2 ann ["a/c"]"#, r#"a/x [0, 0] 2 ann ["a/x/a"]"#, "e [1, 0] 5 ann []"].map(str::to_owned);
    assert_eq!(summary(&KeySet::all(), 0), (all.to_vec(), false));
    assert_eq!(summary(&KeySet::all(), 2), (all[..2].to_vec(), true));
    assert_eq!(summary(&only(&["a/x/", "e/d"]), 1), (all[1..2].to_vec(), false));
}

#[test]
fn user_sees_own_leases_and_those_with_only_readable_keys() {
    let mut member = with_authors();
    member.apply_all(vec![by("ann", grant(1)), by("bob", grant(2)), by("bob", grant(3)), by("bob", grant(-4))]);
    let keys = [("a/1", 1), ("secret/1", 1), ("a/2", 2), ("secret/2", 2), ("a/4", -4)];
    member.apply_all(keys.map(|(key, lease)| put(key, "", lease)).into());
    member.apply(command::lease_checkpoint(&[Checkpoint { id: LeaseId(1), remaining: Some(Duration::from_secs(9)) }]));
    let summary = |readable: &KeySet, user, request| {
        let page = leases(&*member.engine.view(), readable, user, &request).unwrap();
        let line = |it: &holdfast_proto::v1::LeaseSummary| {
            format!("{} {} {} {:?}", it.id, it.owner.as_ref().unwrap().user, it.key_count, it.keys)
        };
        (page.leases.iter().map(line).collect::<Vec<_>>(), page.next_id)
    };
    let of_ann = [r#"1 ann 1 [b"a/1"]"#, r#"-4 bob 1 [b"a/4"]"#].map(str::to_owned);
    assert_eq!(summary(&only(&["a/"]), Some("ann"), ListLeasesRequest::default()), (of_ann.to_vec(), 0));
    assert_eq!(summary(&only(&["a/"]), Some("ann"), ListLeasesRequest { limit: 1, ..Default::default() }).1, -4);
    assert_eq!(summary(&KeySet::all(), None, ListLeasesRequest { start_id: 2, ..Default::default() }).0.len(), 3);
}
