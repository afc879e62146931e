//! `locks`: locks and elections, with their holders and waiters.

use std::ffi::OsString;

use clap::Args;
use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::{LockKey, LockQueue, LocksRequest, LocksResponse};

use crate::failure::{Failure, warn};
use crate::flags::values::{ConsistencyArgs, bytes};
use crate::output::json::list;
use crate::output::{ByteStyle, Json, Object, Simple, Table, Tabular, age, author, lines, to_json};
use crate::session::Session;

pub(crate) const HELP: &str = "\
Lists keys of the form NAME/LEASE, which this tool, etcdctl, the Rust client and Go's concurrency package write. An
election is a lock whose holder has a value. AGE counts from joining the queue. See docs/runbooks/stuck-lock.md.";

/// Longer queues are listed only on request.
const FEW_WAITERS_MAX: u64 = 3;
const VALUE_BYTES_MAX: usize = 60;

#[derive(Debug, Args)]
pub(crate) struct LocksArgs {
    /// Only names with this prefix
    prefix: Option<OsString>,
    /// List the first 20 waiters of each lock [default: if there are at most 3]
    #[arg(long)]
    waiters: bool,
    #[command(flatten)]
    pub(crate) consistency: ConsistencyArgs,
}

pub(crate) async fn locks(session: &Session, args: LocksArgs) -> Result<(), Failure> {
    let prefix = args.prefix.map(bytes).unwrap_or_default().into();
    let request = LocksRequest { prefix, serializable: args.consistency.is_serializable(), ..LocksRequest::default() };
    let locks = Locks { answer: session.client.locks(request).await?, lists_all_waiters: args.waiters };
    session.printer.show(&locks)?;
    if locks.answer.more {
        warn(&format!("Warning: only the first {} locks are shown; give a longer prefix", locks.answer.locks.len()));
    }
    Ok(())
}

struct Locks {
    answer: LocksResponse,
    lists_all_waiters: bool,
}

/// A foreign holder's value is no sign of an election, so a key of the lock itself decides.
fn is_election(lock: &LockQueue) -> bool {
    if lock.is_holder_foreign { lock.waiters.iter().any(|key| !key.value.is_empty()) } else { lock.is_election }
}

fn kind(lock: &LockQueue) -> &'static str {
    if is_election(lock) { "election" } else { "lock" }
}

/// The cells from ROLE on.
fn key_cells(role: &str, key: &LockKey, value: &[u8], style: ByteStyle) -> [String; 8] {
    let lease = if key.lease == 0 { "-".to_owned() } else { format!("{:016x}", key.lease) };
    let [_, user, address] = author::cells(key.author.as_ref());
    let age = key.author.as_ref().map_or_else(|| "-".to_owned(), |_| age::rounded(key.age_ms / 1000));
    let remaining = key.remaining_s.map(|remaining_s| age::rounded(u64::try_from(remaining_s).unwrap_or(0)));
    let value = match value.split_at_checked(VALUE_BYTES_MAX) {
        Some((start, [_, ..])) => style.escaped(start) + "...",
        _ => style.escaped(value),
    };
    [role.to_owned(), lease, key.token.to_string(), user, address, age, remaining.unwrap_or_default(), value]
}

impl Locks {
    fn rows(&self, lock: &LockQueue, style: ByteStyle) -> Vec<Vec<String>> {
        let holder = lock.holder.clone().unwrap_or_default();
        let holder = match (lock.is_holder_foreign, lock.is_election) {
            (true, _) => key_cells("foreign", &holder, &[], style),
            (false, true) => key_cells("leader", &holder, &holder.value, style),
            (false, false) => key_cells("holder", &holder, &[], style),
        };
        let name = [style.escaped(&lock.name), kind(lock).to_owned(), lock.waiter_count.to_string()];
        let waiters = lock.waiters.iter().filter(|_| self.lists_all_waiters || lock.waiter_count <= FEW_WAITERS_MAX);
        let waiters = waiters.map(|key| (Default::default(), key_cells("waiter", key, &key.value, style)));
        let rows = std::iter::once((name, holder)).chain(waiters);
        rows.map(|(name, key)| name.into_iter().chain(key).collect()).collect()
    }

    fn to_table(&self, style: ByteStyle) -> Table {
        let head =
            ["NAME", "KIND", "WAITERS", "ROLE", "LEASE", "TOKEN", "USER", "ADDRESS", "AGE", "EXPIRES IN", "VALUE"];
        Table::new(&head, self.answer.locks.iter().flat_map(|lock| self.rows(lock, style)))
    }
}

fn foreign_holder_note(lock: &LockQueue, style: ByteStyle) -> Option<[String; 3]> {
    let key = style.escaped(&lock.holder.as_ref().filter(|_| lock.is_holder_foreign)?.key);
    let name = style.escaped(&lock.name);
    Some([
        String::new(),
        format!("{name} has no holder: it is blocked by {key}, which is not one of its keys."),
        format!("Its clients wait for every older key below {name}/. See docs/runbooks/stuck-lock.md."),
    ])
}

impl Simple for Locks {
    fn simple(&self, style: ByteStyle) -> Vec<u8> {
        if self.answer.locks.is_empty() {
            return b"No locks or elections. `lease list` shows other keys that have a lease.\n".to_vec();
        }
        let notes = self.answer.locks.iter().filter_map(|lock| foreign_holder_note(lock, style)).flatten();
        lines(self.to_table(style).plain_lines(0).iter().map(|line| line.trim_end().to_owned()).chain(notes))
    }
}

impl Tabular for Locks {
    fn table(&self, style: ByteStyle) -> Option<Vec<Table>> {
        Some(vec![self.to_table(style)])
    }
}

to_json!(
    Locks: locks => Object::default()
        .message("header", locks.answer.header.as_ref())
        .always("locks", list(&locks.answer.locks))
        .always("more", locks.answer.more),

    LockQueue: lock => Object::default()
        .bytes("name", &lock.name)
        .always("kind", kind(lock))
        .message("holder", lock.holder.as_ref())
        .always("is_holder_foreign", lock.is_holder_foreign)
        .always("waiter_count", lock.waiter_count)
        .always("waiters", list(&lock.waiters)),

    LockKey: key => Object::default()
        .bytes("key", &key.key)
        .always("token", key.token)
        .always("lease", key.lease)
        // For `lease revoke`. Many readers of JSON round the number.
        .always("lease_hex", format!("{:016x}", key.lease))
        .message("author", key.author.as_ref())
        .always("age_ms", key.age_ms)
        .always("remaining_s", key.remaining_s.map_or(Json::Null, Json::from))
        .bytes("value", &key.value),
);

#[cfg(test)]
mod tests {
    use holdfast_client::proto::v1::Author;

    use super::*;

    fn key(key: &'static str, lease: i64, value: &'static str) -> LockKey {
        let author = Some(Author { user: "ann".into(), address: "10.0.0.7:5".into(), ..Author::default() });
        LockKey { key: key.into(), token: 12, lease, author, age_ms: 300_000, value: value.into(), remaining_s: None }
    }

    fn queue(name: &'static str, holder: LockKey, waiters: Vec<LockKey>) -> LockQueue {
        let (is_election, waiter_count) = (!holder.value.is_empty(), waiters.len() as u64);
        let holder = Some(holder);
        LockQueue { name: name.into(), is_election, holder, is_holder_foreign: false, waiters, waiter_count }
    }

    fn text(locks: Vec<LockQueue>, lists_all_waiters: bool) -> String {
        let locks = Locks { answer: LocksResponse { locks, ..LocksResponse::default() }, lists_all_waiters };
        String::from_utf8(locks.simple(ByteStyle::Raw)).unwrap()
    }

    #[test]
    fn holders_leaders_and_foreign_keys_are_distinguished() {
        let jobs =
            queue("jobs", LockKey { remaining_s: Some(8), ..key("jobs/a", 10, "") }, vec![key("jobs/b", 11, "")]);
        let chief = queue("chief", LockKey { author: None, ..key("chief/c", 12, "n1\x1b") }, Vec::new());
        let blocked = queue("app", key("app/mode", 0, "blue"), vec![key("app/d", 13, "")]);
        let expected = r"
NAME   KIND      WAITERS  ROLE     LEASE             TOKEN  USER  ADDRESS     AGE    EXPIRES IN  VALUE
jobs   lock      1        holder   000000000000000a  12     ann   10.0.0.7:5  5 min  8 s
                          waiter   000000000000000b  12     ann   10.0.0.7:5  5 min
chief  election  0        leader   000000000000000c  12     -     -           -                  n1\u{1b}
app    lock      1        foreign  -                 12     ann   10.0.0.7:5  5 min
                          waiter   000000000000000d  12     ann   10.0.0.7:5  5 min

app has no holder: it is blocked by app/mode, which is not one of its keys.
Its clients wait for every older key below app/. See docs/runbooks/stuck-lock.md.
";
        assert_eq!(text(vec![jobs, chief, LockQueue { is_holder_foreign: true, ..blocked }], false), expected[1..]);
    }

    #[test]
    fn long_queue_is_listed_on_request() {
        let jobs = || vec![queue("jobs", key("jobs/a", 10, ""), vec![key("jobs/b", 11, ""); 4])];
        assert_eq!([false, true].map(|lists_all| text(jobs(), lists_all).matches("waiter").count()), [0, 4]);
    }
}
