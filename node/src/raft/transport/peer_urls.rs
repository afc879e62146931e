//! Chooses the URL at which a member is contacted.
//!
//! ```text
//!   the member answered at a URL      that one
//!   its peer URLs were changed        still the old one, until the member answers at a new one
//!   a call failed                     the next one
//! ```
//!
//! So an operator can announce a new URL before the member listens there.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_base::rt;

use super::peers::Purpose;

/// A member counts as unreachable when its probes have failed for this long.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);

#[derive(Default)]
struct MemberUrls {
    /// As of the newest known membership.
    current: Vec<String>,
    /// Where the member answered last, or was contacted before its URLs changed. Tried first.
    preferred: Option<String>,
    /// Each failure switches to the next URL.
    failures: BTreeMap<Purpose, usize>,
    /// The first and the last failed probe since the last answer.
    failed_probes: Option<(rt::Instant, rt::Instant)>,
}

impl MemberUrls {
    fn set_current(&mut self, urls: &[String]) {
        if self.preferred.is_none() && self.current != urls {
            self.preferred = self.current.first().cloned();
        }
        self.current = urls.to_vec();
    }

    /// In the order in which they are tried.
    fn candidates(&self) -> impl Iterator<Item = &str> {
        let first = self.preferred.as_deref();
        let others = self.current.iter().map(String::as_str).filter(move |url| Some(*url) != first);
        first.into_iter().chain(others)
    }

    fn choose(&self, purpose: Purpose) -> Option<&str> {
        let failures = self.failures.get(&purpose).copied().unwrap_or(0);
        self.candidates().nth(failures % self.candidates().count().max(1))
    }

    /// Whether the member is still contacted at a URL that is not its own any more.
    fn is_moving(&self) -> bool {
        self.preferred.as_ref().is_some_and(|url| !self.current.contains(url))
    }
}

/// The peer URLs of all members.
#[derive(Default)]
pub struct PeerUrls {
    members: BTreeMap<u64, MemberUrls>,
}

impl PeerUrls {
    /// Replaces the members and their current URLs.
    pub fn set_all(&mut self, urls: &BTreeMap<u64, Vec<String>>) {
        self.members.retain(|member, _| urls.contains_key(member));
        for (member, current) in urls {
            let known = self.members.entry(*member).or_default();
            known.set_current(current);
            // Another member may have taken over the earlier URL.
            let is_taken = |url: &String| urls.iter().any(|(other, urls)| other != member && urls.contains(url));
            if known.preferred.as_ref().is_some_and(is_taken) {
                known.preferred = None;
            }
        }
    }

    /// Replaces the current URLs of one member.
    pub fn set(&mut self, member: u64, urls: &[String]) {
        self.members.entry(member).or_default().set_current(urls);
    }

    pub fn members(&self) -> impl Iterator<Item = u64> {
        self.members.keys().copied()
    }

    /// Empty if the member is unknown.
    pub fn current(&self, member: u64) -> Vec<String> {
        self.members.get(&member).map(|urls| urls.current.clone()).unwrap_or_default()
    }

    /// `None` if the member has no URL.
    pub fn choose(&self, member: u64, purpose: Purpose) -> Option<String> {
        self.members.get(&member)?.choose(purpose).map(str::to_owned)
    }

    /// Whether a member is contacted at `url`.
    pub fn is_in_use(&self, url: &str) -> bool {
        self.members.values().any(|urls| urls.candidates().any(|one| one == url))
    }

    /// Whether `member` is contacted at `url`.
    pub fn is_of(&self, url: &str, member: u64) -> bool {
        self.members.get(&member).is_some_and(|urls| urls.candidates().any(|one| one == url))
    }

    /// The current URLs of members that have not answered at one of them yet, only at an earlier one.
    pub fn unconfirmed(&self) -> Vec<(u64, String)> {
        let moving = self.members.iter().filter(|(_, urls)| urls.is_moving());
        moving.flat_map(|(member, urls)| urls.current.iter().map(|url| (*member, url.clone()))).collect()
    }

    /// The next call uses the member's next URL.
    pub fn record_failure(&mut self, member: u64, purpose: Purpose) {
        if let Some(urls) = self.members.get_mut(&member) {
            *urls.failures.entry(purpose).or_default() += 1;
        }
    }

    /// Records that a probe failed at `now`.
    pub fn record_failed_probe(&mut self, member: u64, now: rt::Instant) {
        if let Some(urls) = self.members.get_mut(&member) {
            let first = urls.failed_probes.map_or(now, |(first, _)| first);
            urls.failed_probes = Some((first, now));
        }
    }

    /// Records that the member's port answered a probe.
    pub fn record_contact(&mut self, member: u64) {
        if let Some(urls) = self.members.get_mut(&member) {
            urls.failed_probes = None;
        }
    }

    /// Records that the member itself answered at `url`, which is then used for all purposes.
    pub fn record_answer(&mut self, member: u64, url: &str) {
        let Some(urls) = self.members.get_mut(&member) else { return };
        // A late answer at an earlier URL does not count.
        if urls.current.iter().any(|one| one == url) && urls.preferred.as_deref() != Some(url) {
            urls.preferred = Some(url.to_owned());
            urls.failures.clear();
        }
    }

    /// Records that another member answered at `url`.
    pub fn record_other_member(&mut self, member: u64, url: &str) {
        if let Some(urls) = self.members.get_mut(&member)
            && urls.preferred.as_deref() == Some(url)
        {
            urls.preferred = None;
        }
    }

    /// The first failed probe of a member since its last answer.
    pub fn failing_since(&self, member: u64) -> Option<rt::Instant> {
        self.members.get(&member)?.failed_probes.map(|(first, _)| first)
    }

    /// Members whose peer port cannot be reached.
    pub fn unreachable(&self) -> Vec<u64> {
        let has_failed =
            |urls: &MemberUrls| urls.failed_probes.is_some_and(|(first, last)| last - first >= UNREACHABLE_AFTER);
        self.members.iter().filter(|(_, urls)| has_failed(urls)).map(|(member, _)| *member).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(all: &[&str]) -> Vec<String> {
        all.iter().map(|url| (*url).to_owned()).collect()
    }

    fn with(all: &[&str]) -> PeerUrls {
        let mut peers = PeerUrls::default();
        peers.set_all(&BTreeMap::from([(2, urls(all)), (3, urls(&["http://three"]))]));
        peers
    }

    fn chosen(peers: &PeerUrls, purpose: Purpose) -> String {
        peers.choose(2, purpose).expect("it has a URL")
    }

    #[test]
    fn failures_rotate_through_the_urls_of_a_member() {
        let mut peers = with(&["http://a", "http://b"]);
        assert_eq!(chosen(&peers, Purpose::Forwarding), "http://a");
        peers.record_failure(2, Purpose::Forwarding);
        assert_eq!(chosen(&peers, Purpose::Forwarding), "http://b");
        assert_eq!(chosen(&peers, Purpose::Vote), "http://a");
        peers.record_answer(2, "http://b");
        assert_eq!(chosen(&peers, Purpose::Vote), "http://b", "one purpose has found it for all");
        peers.record_failure(2, Purpose::Vote);
        assert_eq!(chosen(&peers, Purpose::Vote), "http://a");
        peers.record_failure(2, Purpose::Vote);
        assert_eq!(chosen(&peers, Purpose::Vote), "http://b");
        peers.set(2, &[]);
        peers.record_other_member(2, "http://b");
        assert_eq!(peers.choose(2, Purpose::Vote), None);
    }

    #[test]
    fn earlier_url_is_used_until_the_member_answers_at_a_new_one() {
        let (old, new) = ("http://old", "http://new");
        let mut peers = with(&["http://old"]);
        assert_eq!(peers.unconfirmed(), []);
        peers.set_all(&BTreeMap::from([(2, urls(&["http://new"]))]));
        assert_eq!(chosen(&peers, Purpose::Forwarding), old);
        assert!(peers.is_in_use(old) && peers.is_in_use(new), "the member is awaited at the new one");
        assert_eq!(peers.unconfirmed(), [(2, new.to_owned())]);
        peers.record_failure(2, Purpose::Forwarding);
        assert_eq!(chosen(&peers, Purpose::Forwarding), new, "it may have moved");

        peers.record_answer(2, new);
        peers.record_answer(2, old);
        assert_eq!(chosen(&peers, Purpose::Forwarding), new);
        assert!(!peers.is_in_use(old) && peers.unconfirmed().is_empty());
    }

    #[test]
    fn earlier_url_is_dropped_when_another_member_has_it() {
        let moved = || {
            let mut peers = with(&["http://old"]);
            peers.set(2, &urls(&["http://new"]));
            peers
        };
        let mut listed = moved();
        listed.set_all(&BTreeMap::from([(2, urls(&["http://new"])), (3, urls(&["http://old"]))]));
        assert_eq!(chosen(&listed, Purpose::Vote), "http://new");
        let mut answered = moved();
        answered.record_other_member(2, "http://old");
        assert_eq!(chosen(&answered, Purpose::Vote), "http://new");
    }

    #[test]
    fn member_is_unreachable_when_its_probes_keep_failing() {
        let mut peers = with(&["http://a"]);
        let start = rt::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        peers.record_failed_probe(2, after(0));
        peers.record_failed_probe(2, after(1));
        assert!(peers.unreachable().is_empty());
        peers.record_failed_probe(2, after(2));
        assert_eq!(peers.unreachable(), [2]);
        peers.record_contact(2);
        peers.record_failed_probe(2, after(60));
        assert!(peers.unreachable().is_empty(), "one failure, long after the others");
    }
}
