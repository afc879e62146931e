//! The user or prefix that dominates the load, and the command that would limit it.

use std::fmt::Write as _;

use holdfast_admin::Tenant;
use holdfast_client::proto::v1::{self, LoadRow, PolicyResponse};

use super::sample::{By, Sample};
use crate::output::{ByteStyle, Object, go, to_json};

const SHARE_PERCENT_MIN: u64 = 66;
/// A lighter load is not worth a limit.
const REQUESTS_PER_S_MIN: u64 = 100;
const BYTES_PER_S_MIN: u64 = 1_000_000;
const TIME_US_PER_S_MIN: u64 = 1_000_000;
/// A limit counts on each member. A tenth of the rate slows a tenant down even if it uses all of them.
const RATE_DIVISOR: u64 = 10;
/// A limit of a rate does not apply to the events of watches, lease renewals, and administration.
const LIMITED_METHODS: [&str; 6] = ["Range", "RangeStream", "Put", "DeleteRange", "Txn", "LeaseGrant"];
/// The server cuts a name after 128 bytes, between characters. So one of this length may be incomplete.
const USER_BYTES_CUT: usize = 125;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rate {
    Requests,
    Bytes,
}

#[derive(Debug)]
pub(super) struct Offender {
    tenant: Tenant,
    by: By,
    share_percent: u64,
    rate: Rate,
    /// For each member.
    proposed_per_s: u64,
    /// Its limit of that rate. 0 if it has none.
    present_per_s: u64,
}

impl Offender {
    /// A user if possible, because the limit of a prefix also slows down its other clients.
    pub(super) fn find(sample: &Sample) -> Option<Self> {
        if sample.load.is_partial {
            return None;
        }
        // Below a prefix, only a part of a user's load is known. Operators work as root.
        let is_eligible = |row: &&LoadRow| {
            sample.prefix.is_empty() && (1..USER_BYTES_CUT).contains(&row.name.len()) && row.name != "root"
        };
        let users = sample.load.users.iter().filter(is_eligible);
        let users =
            users.filter_map(|row| Some((Tenant::User(String::from_utf8(row.name.to_vec()).ok()?), row.clone())));
        let rows = &sample.load.prefixes;
        let prefixes = rows.iter().cloned().chain(rows.iter().map(|row| sum_of_parent(rows, row)));
        let prefixes = prefixes.filter(|row| !row.name.is_empty()).map(|row| (Tenant::Prefix(row.name.to_vec()), row));
        users.chain(prefixes).find_map(|(tenant, row)| Self::from_row(sample, tenant, &row))
    }

    fn from_row(sample: &Sample, tenant: Tenant, row: &LoadRow) -> Option<Self> {
        let share_percent = sample.share_percent(row);
        // No argument of a program can have a zero byte.
        if share_percent < SHARE_PERCENT_MIN || !LIMITED_METHODS.contains(&&*row.top_method) || row.name.contains(&0) {
            return None;
        }
        let [requests, bytes, time_us] = [row.requests, row.bytes, row.time_us].map(|sum| sample.per_s(sum));
        let (rate, per_s) = match sample.by {
            By::Requests if requests >= REQUESTS_PER_S_MIN => (Rate::Requests, requests),
            By::Bytes if bytes >= BYTES_PER_S_MIN => (Rate::Bytes, bytes),
            By::Time if time_us >= TIME_US_PER_S_MIN && requests >= RATE_DIVISOR => (Rate::Requests, requests),
            By::Time if time_us >= TIME_US_PER_S_MIN && bytes >= BYTES_PER_S_MIN => (Rate::Bytes, bytes),
            _ => return None,
        };
        let proposed_per_s = round_down(per_s / RATE_DIVISOR);
        Some(Self { tenant, by: sample.by, share_percent, rate, proposed_per_s, present_per_s: 0 })
    }

    pub(super) fn with_present_limit(self, policy: &PolicyResponse) -> Self {
        let tenant = Some(v1::Tenant::from(self.tenant.clone()));
        let limit = policy.limits.iter().filter_map(|status| status.limit.as_ref()).find(|it| it.tenant == tenant);
        let present_per_s = limit.map_or(0, |limit| match self.rate {
            Rate::Requests => limit.requests_per_s,
            Rate::Bytes => limit.bytes_per_s,
        });
        Self { present_per_s, ..self }
    }

    /// `None` if it would raise the tenant's limit. `limits set` keeps the limits that it is not given.
    pub(super) fn command(&self) -> Option<String> {
        if (1..=self.proposed_per_s).contains(&self.present_per_s) {
            return None;
        }
        let tenant = match &self.tenant {
            Tenant::User(user) => flag("--tenant-user", user.as_bytes()),
            Tenant::Prefix(prefix) => flag("--prefix", prefix),
        };
        let rate = match (self.rate, self.proposed_per_s) {
            (Rate::Requests, requests) => format!("--requests-per-second {requests}"),
            (Rate::Bytes, bytes @ ..1_000_000) => format!("--bytes-per-second {}kB", bytes / 1000),
            (Rate::Bytes, bytes) => format!("--bytes-per-second {}MB", bytes / 1_000_000),
        };
        Some(format!("holdfastctl limits set {tenant} {rate}"))
    }

    /// The sentence before the command.
    pub(super) fn finding(&self, style: ByteStyle) -> String {
        let tenant = match &self.tenant {
            Tenant::User(user) => format!("User {}", ByteStyle::Raw.escaped(user.as_bytes())),
            Tenant::Prefix(prefix) => format!("Prefix {}", style.escaped(prefix)),
        };
        let present = match self.rate {
            Rate::Requests => format!("{} requests/s", self.present_per_s),
            Rate::Bytes => format!("{}/s", go::size(self.present_per_s)),
        };
        let action = match (self.present_per_s, self.command()) {
            (0, _) => "To limit it on each member:".to_owned(),
            (_, Some(_)) => format!("To lower its limit of {present} on each member:"),
            (_, None) => format!("It already has a limit of {present} on each member."),
        };
        format!("{tenant} has {}% of the {}. {action}", self.share_percent, self.by.name())
    }
}

/// The sum of the keys beside the key of `row`: a few hot keys have a row each, and none of them dominates.
fn sum_of_parent(rows: &[LoadRow], row: &LoadRow) -> LoadRow {
    let name = row.name.slice(..parent(&row.name).len());
    let mut sum = LoadRow { top_method: row.top_method.clone(), ..LoadRow::default() };
    for other in rows.iter().filter(|other| parent(&other.name) == name) {
        sum.requests += other.requests;
        sum.bytes += other.bytes;
        sum.time_us += other.time_us;
    }
    LoadRow { name, ..sum }
}

/// Up to and including the last slash, so a prefix is its own parent.
fn parent(name: &[u8]) -> &[u8] {
    &name[..name.iter().rposition(|&byte| byte == b'/').map_or(0, |slash| slash + 1)]
}

/// To one significant digit.
fn round_down(number: u64) -> u64 {
    number - number % 10_u64.pow(number.checked_ilog10().unwrap_or(0))
}

/// A flag with its value, quoted for a shell. It has only printable ASCII, because names come from untrusted users.
fn flag(name: &str, value: &[u8]) -> String {
    let separator = if value.starts_with(b"-") { '=' } else { ' ' };
    let is_printable = |byte: &u8| (b' '..=b'~').contains(byte);
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-:@".contains(byte);
    let text = String::from_utf8_lossy(value);
    if value.iter().all(is_plain) {
        return format!("{name}{separator}{text}");
    }
    if value.iter().all(is_printable) {
        return format!("{name}{separator}'{}'", text.replace('\'', r"'\''"));
    }
    let mut escaped = String::new();
    for byte in value {
        let _ = if is_plain(byte) { escaped.write_char(char::from(*byte)) } else { write!(escaped, "\\{byte:03o}") };
    }
    format!("{name}{separator}$'{escaped}'")
}

to_json!(
    Offender: offender => match &offender.tenant {
        Tenant::User(user) => Object::default().always("user", user),
        Tenant::Prefix(prefix) => Object::default().bytes("prefix", prefix),
    }
    .always("share_percent", offender.share_percent)
    .unless_zero("command", offender.command().unwrap_or_default()),
);

#[cfg(test)]
mod tests {
    use holdfast_client::proto::v1::LimitStatus;

    use super::super::tests::{row, sample};
    use super::*;

    fn arguments(sample: &Sample) -> Option<String> {
        Some(Offender::find(sample)?.command()?.replace("holdfastctl limits set ", ""))
    }

    #[test]
    fn only_a_heavy_load_that_dominates_and_can_be_limited_has_an_offender() {
        let changed = |change: fn(&mut Sample)| {
            let mut sample = sample();
            change(&mut sample);
            arguments(&sample)
        };
        let of_prefix = Some("--prefix batch/ --requests-per-second 100");
        assert_eq!(changed(|_| ()).as_deref(), Some("--tenant-user loader --requests-per-second 100"));
        assert_eq!(changed(|it| it.by = By::Bytes).as_deref(), Some("--tenant-user loader --bytes-per-second 100kB"));
        assert_eq!(changed(|it| it.load.users[0].name = "".into()).as_deref(), of_prefix);
        assert_eq!(changed(|it| it.load.users[0].name = "root".into()).as_deref(), of_prefix);
        assert_eq!(changed(|it| it.prefix = "b".into()).as_deref(), of_prefix);
        assert_eq!(changed(|it| it.load.is_partial = true), None);
        assert_eq!(changed(|it| it.load.total = Some(row("", 40_000))), None);
        assert_eq!(changed(|it| it.load.from_unix_s -= 600), None);
        let watching = |it: &mut Sample| {
            it.load.prefixes.clear();
            it.load.users[0].top_method = "Watch".into();
        };
        assert_eq!(changed(watching), None);
    }

    #[test]
    fn hot_keys_count_for_their_parent() {
        let mut sample = sample();
        sample.load.users.clear();
        sample.load.prefixes = vec![row("a/b/1", 7000), row("a/b/2", 7000), row("a/c/", 4000)];
        assert_eq!(arguments(&sample).as_deref(), Some("--prefix a/b/ --requests-per-second 100"));
        sample.load.prefixes[1] = row("a/d/", 7000);
        assert_eq!(arguments(&sample), None);
    }

    #[test]
    fn present_limit_is_named_and_never_raised() {
        let limited = |requests_per_s| {
            let tenant = Some(Tenant::User("loader".into()).into());
            let limit = Some(v1::Limit { tenant, requests_per_s, ..Default::default() });
            let limits = vec![LimitStatus { limit, ..Default::default() }];
            let offender = Offender::find(&sample()).unwrap();
            offender.with_present_limit(&PolicyResponse { limits, ..Default::default() })
        };
        assert!(limited(50).command().is_none() && limited(500).command().is_some());
        assert!(limited(50).finding(ByteStyle::Raw).contains("already has a limit of 50 requests/s"));
        assert!(limited(500).finding(ByteStyle::Raw).contains("lower its limit of 500 requests/s"));
    }

    #[test]
    fn shell_reads_a_quoted_name_back() {
        for name in [&b"app/"[..], b"a b", b"it's $(id) `id` \\ !*", b"-x", b"\x1b[2J\n1'\xff"] {
            let quoted = flag("--prefix", name);
            assert!(quoted.bytes().all(|byte| (b' '..=b'~').contains(&byte)), "{quoted}");
            let read = std::process::Command::new("bash").args(["-c", &format!("printf %s {quoted}")]).output();
            let flag: &[u8] = if name[0] == b'-' { b"--prefix=" } else { b"--prefix" };
            assert_eq!(read.unwrap().stdout, [flag, name].concat(), "{quoted}");
        }
    }
}
