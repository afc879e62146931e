//! `lock` and `elect`: hold a lock or a leadership until interrupted, or while a command runs.
//!
//! ```text
//! command    runs the command, and ends all its processes before another client can get the lock
//! group      the command's process group: its start, its exit, and the terminal
//! offspring  finds and signals all its processes
//! watchdog   a second process, which ends them if this one is killed or stopped
//! ```

mod command;
mod group;
mod offspring;
pub(crate) mod watchdog;

use std::ffi::OsString;
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use futures::StreamExt;
use holdfast_client::proto::etcdserverpb::RangeResponse;
use holdfast_client::{Error, Lock};
use holdfast_proto::text::parse_seconds_or_duration;

use crate::failure::{Failure, warn};
use crate::flags::values::{bytes, ttl_s};
use crate::interruption::Interruptions;
use crate::output::keys::{Listing, ValueStyle};
use crate::session::Session;

pub(crate) const HELP: &str = "\
The command finds the lock's key in ETCD_LOCK_KEY, the revision in ETCD_LOCK_REV, and in HOLDFAST_FENCING_TOKEN the
number that whatever the lock protects should compare. Its exit code is the exit code.

It runs in a process group of its own, and the lock is released when its children have ended too. If the lease is not
renewed, they all get SIGTERM when a fifth of the TTL is left, and SIGKILL just before the lease can expire. After
the loss of the lock, the exit code is 113.";

/// etcdctl has no flag for the TTL of an election.
const ELECTION_TTL_S: i64 = 60;
/// After a loss the cluster may be unreachable, and the lease ends by itself.
const CLOSE_AFTER_LOSS_TIMEOUT: Duration = Duration::from_secs(1);

/// After `--wait`. Without a quorum, the client would try for as long as the lease may last.
const LAST_TRY_TIMEOUT: Duration = Duration::from_secs(5);

/// An operator who types one of these expects a list, and would get a command that does not end.
const LISTING_WORDS: [&str; 2] = ["list", "ls"];

#[derive(Debug, Args)]
struct NameArgs {
    name: OsString,
    /// Accept `list` or `ls` as the name; `holdfastctl locks` lists locks and elections
    #[arg(long)]
    literal: bool,
}

impl NameArgs {
    fn into_name(self) -> Result<Vec<u8>, Failure> {
        match LISTING_WORDS.iter().find(|word| !self.literal && self.name == **word) {
            Some(word) => Err(Failure::args(format!(
                "not a subcommand: {word}; `holdfastctl locks` lists locks and elections, and --literal takes \
                 {word:?} as a name"
            ))),
            None if self.name.is_empty() => Err(Failure::args("name is empty; give the name of a lock or election")),
            None => Ok(bytes(self.name)),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    #[command(flatten)]
    name: NameArgs,
    /// In seconds, or a duration such as 2m: without renewal, the lock is released after this time
    #[arg(long, default_value_t = 10, value_parser = ttl_s)]
    ttl: i64,
    /// Give up after this time, such as 30s, with exit code 112; 0 does not wait [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds_or_duration)]
    wait: Option<Duration>,
    /// Command to run while the lock is held
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    #[command(flatten)]
    name: NameArgs,
    /// Value that the leader publishes
    proposal: Option<OsString>,
    /// Show the current leader and every change
    #[arg(short, long)]
    listen: bool,
}

pub(crate) async fn lock(session: &Session, args: LockArgs) -> Result<(), Failure> {
    let name = args.name.into_name()?;
    let mut interruptions = Interruptions::listen()?;
    let kept = session.client.session(args.ttl).await?;
    let waited = tokio::select! {
        biased;
        _ = interruptions.next() => None,
        lock = acquire(&kept, name, args.wait) => Some(lock),
    };
    let lock = match waited {
        None => return close(kept, Err(Failure::error("context canceled"))).await,
        Some(Err(failure)) => return close(kept, Err(failure)).await,
        Some(Ok(lock)) => lock,
    };
    let result = match args.command.split_first() {
        Some((program, arguments)) => {
            let ttl = Duration::from_secs(args.ttl.max(1).unsigned_abs());
            command::run(&lock, ttl, program, arguments, &mut interruptions).await
        }
        None => hold(session, lock.key(), lock.lost(), &mut interruptions).await,
    };
    // Not an error, because a caller would run the command again.
    if !is_loss(&result)
        && let Err(error) = lock.unlock().await
    {
        warn(&format!("Warning: unlock failed, the lock ends with its lease: {}", error.message()));
    }
    close(kept, result).await
}

async fn acquire(kept: &holdfast_client::Session, name: Vec<u8>, wait: Option<Duration>) -> Result<Lock, Failure> {
    let Some(wait) = wait else { return Ok(kept.lock(name).await?) };
    let mut waiting = pin!(kept.lock(name.clone()));
    if !wait.is_zero()
        && let Ok(lock) = tokio::time::timeout(wait, &mut waiting).await
    {
        return Ok(lock?);
    }
    // A short wait may have ended before the first answer. This call shares the place in the queue.
    let taken = || format!("lock is taken: \"{}\"; `holdfastctl locks` shows its holder", name.escape_ascii());
    let tried = tokio::time::timeout(LAST_TRY_TIMEOUT, kept.try_lock(name.clone())).await;
    let tried = tried.map_err(|_| Failure::lock_taken("lock not acquired in time: the cluster does not answer"))?;
    tried?.ok_or_else(|| Failure::lock_taken(taken()))
}

fn is_loss(result: &Result<(), Failure>) -> bool {
    result.as_ref().is_err_and(Failure::is_loss)
}

/// Ends the session, and passes `result` on. If that fails, the lease expires by itself.
async fn close(kept: holdfast_client::Session, result: Result<(), Failure>) -> Result<(), Failure> {
    let timeout = if is_loss(&result) { CLOSE_AFTER_LOSS_TIMEOUT } else { Duration::MAX };
    let _closed = tokio::time::timeout(timeout, kept.close()).await;
    result
}

/// Prints the holder's key, and waits for an interruption or the loss.
async fn hold(
    session: &Session,
    key: &[u8],
    lost: impl Future<Output = Error>,
    interruptions: &mut Interruptions,
) -> Result<(), Failure> {
    let held = async {
        let answer = session.client.get(key).await?;
        if answer.kvs.is_empty() {
            return Err(Failure::lost("lock lost on init"));
        }
        session.printer.show(&Listing { answer, style: ValueStyle::Pairs })?;
        interruptions.next().await;
        Ok(())
    };
    tokio::select! {
        biased;
        why = lost => Err(Failure::lost(format!("session expired: {why}"))),
        result = held => result,
    }
}

pub(crate) async fn elect(session: &Session, args: ElectArgs) -> Result<(), Failure> {
    let name = args.name.into_name()?;
    match (args.listen, args.proposal) {
        (true, None) => listen(session, name).await,
        (true, Some(_)) => Err(Failure::args("elect -l takes one election name and no proposal")),
        (false, Some(proposal)) => campaign(session, name, bytes(proposal)).await,
        (false, None) => Err(Failure::args("no proposal argument but -l not set")),
    }
}

async fn listen(session: &Session, name: Vec<u8>) -> Result<(), Failure> {
    let mut interruptions = Interruptions::listen()?;
    let mut leaders = session.client.observe(name);
    loop {
        let leader = tokio::select! {
            biased;
            _ = interruptions.next() => return Ok(()),
            leader = leaders.next() => leader,
        };
        match leader {
            Some(Ok(kv)) => {
                let answer = RangeResponse { kvs: vec![kv], ..RangeResponse::default() };
                session.printer.show(&Listing { answer, style: ValueStyle::Pairs })?;
            }
            Some(Err(error)) => return Err(error.into()),
            None => return Err(Failure::error("elect: observer lost")),
        }
    }
}

async fn campaign(session: &Session, name: Vec<u8>, proposal: Vec<u8>) -> Result<(), Failure> {
    let mut interruptions = Interruptions::listen()?;
    let kept = session.client.session(ELECTION_TTL_S).await?;
    let waited = tokio::select! {
        biased;
        _ = interruptions.next() => None,
        leadership = kept.campaign(name, proposal) => Some(leadership),
    };
    let result = match waited {
        None => Err(Failure::error("context canceled")),
        Some(Err(error)) => Err(error.into()),
        Some(Ok(leadership)) => match hold(session, leadership.key(), leadership.lost(), &mut interruptions).await {
            lost if is_loss(&lost) => lost,
            held => held.and(leadership.resign().await.map_err(Failure::from)),
        },
    };
    close(kept, result).await
}
