//! Sums the sampled calls of all members by prefix, user and client.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_proto::peer::{MemberLoad, MemberLoadRequest};
use holdfast_proto::v1::load_request::Measure;
use holdfast_proto::v1::{LoadRequest, LoadResponse, LoadRow, SampledCall};
use holdfast_store::auth::KeySet;
use holdfast_store::inspect::{DEFAULT_DELIMITER, HeavyPrefixes, PrefixTree};

use super::load::{KEY_BYTES_MAX, MINUTE_S};

const DEFAULT_PERIOD_S: u64 = 10;
const PERIOD_S_MAX: u64 = 3600;
const DEFAULT_ROWS: usize = 10;
pub const ROWS_MAX: usize = 100;
/// A twentieth.
const HEAVY_PARTS: u64 = 20;

/// What to request from each member. The current second is left out, so that a sum divided by the period is a rate.
pub fn member_request(request: &LoadRequest, user: Option<String>, now_unix_s: u64) -> MemberLoadRequest {
    let seconds = if request.seconds == 0 { DEFAULT_PERIOD_S } else { PERIOD_S_MAX.min(request.seconds.into()) };
    let step_s = if seconds > MINUTE_S { MINUTE_S } else { 1 };
    MemberLoadRequest {
        envelope: None,
        from_unix_s: now_unix_s.saturating_sub(seconds) / step_s * step_s,
        to_unix_s: now_unix_s,
        step_s: step_s as u32,
        prefix: request.prefix.slice(..request.prefix.len().min(KEY_BYTES_MAX)),
        user,
        caller: None,
    }
}

/// Calls with other keys still count, unless the request is about a prefix.
pub fn hide_other_keys(load: &mut MemberLoad, readable: &KeySet, prefix: &[u8]) {
    let is_kept = |key: &mut Bytes| {
        if !readable.contains(key) {
            key.clear();
        }
        key.starts_with(prefix)
    };
    load.samples.retain_mut(|sample| sample.call.as_mut().is_some_and(|call| is_kept(&mut call.key)));
    load.slowest.retain_mut(|call| is_kept(&mut call.key));
    load.lagging_watchers.retain_mut(|watcher| is_kept(&mut watcher.key));
}

/// A sample, times its weight.
struct Weighted {
    call: SampledCall,
    /// By [`Measure`].
    amounts: [f64; 3],
}

struct Summary<'s> {
    measure: usize,
    period: &'s MemberLoadRequest,
    rows_max: usize,
}

/// Without a header and the silent members.
pub fn summarize(members: Vec<MemberLoad>, request: &LoadRequest, period: &MemberLoadRequest) -> LoadResponse {
    let rows_max = if request.limit == 0 { DEFAULT_ROWS } else { ROWS_MAX.min(request.limit as usize) };
    let (mut calls, mut slowest, mut lagging_watchers) = (Vec::new(), Vec::new(), Vec::new());
    let started = members.iter().filter(|member| member.started_unix_s > period.from_unix_s);
    let started_members = started.map(|member| member.name.clone()).collect();
    for member in members {
        for sample in member.samples {
            let call = sample.call.unwrap_or_default();
            let amounts = [u64::from(!sample.is_on_stream), call.bytes, call.time_us];
            calls.push(Weighted { amounts: amounts.map(|amount| amount as f64 * sample.weight), call });
        }
        slowest.extend(member.slowest.into_iter().map(|call| SampledCall { member: member.name.clone(), ..call }));
        lagging_watchers.extend(member.lagging_watchers);
    }
    slowest.sort_by_key(|call| Reverse(call.time_us));
    slowest.truncate(rows_max);
    lagging_watchers.sort_by_key(|watcher| Reverse(watcher.lag_revisions));
    lagging_watchers.truncate(rows_max);
    calls.retain(|it| it.call.key.starts_with(&period.prefix));
    calls.sort_by(|a, b| a.call.key.cmp(&b.call.key));
    let summary = Summary { measure: request.measure() as usize, period, rows_max };
    let all: Vec<_> = calls.iter().collect();
    let without_steps = |rows: Vec<LoadRow>| rows.into_iter().map(|row| LoadRow { steps: Vec::new(), ..row }).collect();
    LoadResponse {
        from_unix_s: period.from_unix_s,
        to_unix_s: period.to_unix_s,
        step_s: period.step_s,
        total: Some(summary.row((&period.prefix, true), &all)),
        prefixes: summary.by_prefix(&all),
        users: without_steps(summary.rows(&all, |call| (call.user.as_bytes(), false))),
        clients: without_steps(summary.rows(&all, |call| (call.client.as_bytes(), false))),
        lagging_watchers,
        slowest,
        is_partial: period.user.is_some(),
        started_members,
        ..LoadResponse::default()
    }
}

/// The name of a row, and whether it is a prefix.
type RowName<'n> = (&'n [u8], bool);

impl Summary<'_> {
    /// `calls` are sorted by key.
    fn by_prefix(&self, calls: &[&Weighted]) -> Vec<LoadRow> {
        let calls: Vec<_> = calls.iter().copied().filter(|it| !it.call.key.is_empty()).collect();
        let (root, mut heavy) = (&self.period.prefix, HeavyPrefixes::new(HEAVY_PARTS));
        let mut tree = PrefixTree::new(root, DEFAULT_DELIMITER);
        for of_key in calls.chunk_by(|a, b| a.call.key == b.call.key) {
            tree.add(&of_key[0].call.key, self.sum(of_key).round() as u64, &mut |node| heavy.add(node, node.sum));
        }
        tree.finish(&mut |node| heavy.add(node, node.sum));
        let mut heavy = heavy.finish();
        heavy.sort_by_key(|node| (Reverse(node.name.len()), node.is_prefix));
        self.rows(&calls, |SampledCall { key, .. }| {
            let found = heavy.iter().find(|node| key.starts_with(&node.name) && (node.is_prefix || *key == node.name));
            let first_level = || key[root.len()..].iter().position(|byte| *byte == DEFAULT_DELIMITER);
            match found.map(|node| (node.name.len(), node.is_prefix)) {
                // A key that was cut stands for all that begin like it.
                Some((bytes, is_prefix)) => (&key[..bytes], is_prefix || bytes == KEY_BYTES_MAX),
                None => first_level().map_or((key, key.len() == KEY_BYTES_MAX), |at| (&key[..=root.len() + at], true)),
            }
        })
    }

    fn sum(&self, calls: &[&Weighted]) -> f64 {
        calls.iter().map(|call| call.amounts[self.measure]).sum()
    }

    /// Heaviest first.
    fn groups<'c>(
        &self,
        calls: &[&'c Weighted],
        name_of: impl Fn(&'c SampledCall) -> RowName<'c>,
    ) -> Vec<(RowName<'c>, Vec<&'c Weighted>)> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        calls.iter().for_each(|it| groups.entry(name_of(&it.call)).or_default().push(*it));
        let mut groups: Vec<_> = groups.into_iter().collect();
        groups.sort_by_cached_key(|(_, calls)| Reverse((self.sum(calls) as u64, calls.len())));
        groups
    }

    fn rows<'c>(&self, calls: &[&'c Weighted], name_of: impl Fn(&'c SampledCall) -> RowName<'c>) -> Vec<LoadRow> {
        self.groups(calls, name_of).iter().take(self.rows_max).map(|(name, calls)| self.row(*name, calls)).collect()
    }

    fn row(&self, (name, is_prefix): RowName<'_>, calls: &[&Weighted]) -> LoadRow {
        let MemberLoadRequest { from_unix_s, to_unix_s, step_s, .. } = *self.period;
        let mut steps = vec![0.0; (to_unix_s - from_unix_s).div_ceil(step_s.into()) as usize];
        for Weighted { call, amounts } in calls {
            let step = steps.get_mut((call.unix_s.saturating_sub(from_unix_s) / u64::from(step_s)) as usize);
            step.into_iter().for_each(|step| *step += amounts[self.measure]);
        }
        let sum = |measure: Measure| calls.iter().map(|it| it.amounts[measure as usize]).sum::<f64>().round() as u64;
        let top = |field: fn(&SampledCall) -> &String| {
            let groups = self.groups(calls, |call| (field(call).as_bytes(), false));
            groups.first().map(|(_, calls)| field(&calls[0].call).clone()).unwrap_or_default()
        };
        LoadRow {
            name: Bytes::copy_from_slice(name),
            is_prefix,
            requests: sum(Measure::Requests),
            bytes: sum(Measure::Bytes),
            time_us: sum(Measure::Time),
            top_method: top(|call| &call.method),
            top_user: top(|call| &call.user),
            top_client: top(|call| &call.client),
            steps: steps.into_iter().map(|step: f64| step.round() as u64).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::peer::member_load::Sample;

    use super::*;

    fn sample(key: String, user: &str, weight: f64, bytes: u64) -> Sample {
        let call = SampledCall { unix_s: 995, key: key.into(), user: user.to_owned(), bytes, ..Default::default() };
        Sample { call: Some(call), weight, is_on_stream: false }
    }

    fn summary(measure: Measure) -> LoadResponse {
        let spread = |prefix, user, weight| (0..50).map(move |at| sample(format!("{prefix}{at}"), user, weight, 1));
        let first = spread("/app/orders/", "ann", 12.0).chain(spread("/app/x", "bob", 1.0)).collect();
        let second = spread("/app/orders/", "ann", 6.0)
            .chain([sample("blob".into(), "bob", 1.0, 9000), sample(String::new(), "bob", 49.0, 0)])
            .collect();
        let members = [first, second].map(|samples| MemberLoad { samples, ..MemberLoad::default() });
        let request = LoadRequest { measure: measure.into(), ..LoadRequest::default() };
        summarize(members.into(), &request, &member_request(&request, None, 1000))
    }

    fn requests(rows: &[LoadRow]) -> Vec<(&str, u64)> {
        rows.iter().map(|row| (str::from_utf8(&row.name).unwrap(), row.requests)).collect()
    }

    #[test]
    fn call_counts_for_the_longest_heavy_prefix() {
        let load = summary(Measure::Requests);
        assert_eq!(requests(&load.prefixes), [("/app/orders/", 900), ("/app/", 50), ("blob", 1)]);
        assert_eq!(requests(&load.users), [("ann", 900), ("bob", 100)]);
        assert_eq!((load.prefixes[0].top_user.as_str(), load.prefixes[2].is_prefix), ("ann", false));
        assert_eq!(load.total.unwrap().steps, [0, 0, 0, 0, 0, 1000, 0, 0, 0, 0]);
    }

    #[test]
    fn measure_chooses_the_prefixes_and_their_order() {
        assert_eq!(requests(&summary(Measure::Bytes).prefixes), [("blob", 1), ("/app/orders/", 900), ("/", 50)]);
    }

    #[test]
    fn long_period_begins_with_a_minute() {
        let period = member_request(&LoadRequest { seconds: u32::MAX, ..LoadRequest::default() }, None, 7230);
        assert_eq!((period.from_unix_s, period.to_unix_s, period.step_s), (3600, 7230, 60));
    }
}
