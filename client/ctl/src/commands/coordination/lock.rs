//! `lock` and `elect`: hold a lock or a leadership until interrupted, or while a command runs.

use std::convert::Infallible;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStringExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use clap::Args;
use futures::StreamExt;
use holdfast_client::Lock;
use holdfast_client::proto::etcdserverpb::RangeResponse;
use rustix::process;
use tokio::sync::oneshot;

use crate::failure::{Failure, warn};
use crate::flags::values::bytes;
use crate::interruption::{Interruption, Interruptions};
use crate::output::keys::{Listing, ValueStyle};
use crate::session::Session;

pub(crate) const HELP: &str = "\
The command finds the lock's key in ETCD_LOCK_KEY, the revision in ETCD_LOCK_REV, and in HOLDFAST_FENCING_TOKEN the
number that whatever the lock protects should compare. Its exit code is the exit code.";

/// etcdctl has no flag for the TTL of an election.
const ELECTION_TTL_S: i64 = 60;
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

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
            None => Ok(bytes(self.name)),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    #[command(flatten)]
    name: NameArgs,
    /// TTL in seconds: without renewal, the lock is released after this time
    #[arg(long, default_value_t = 10)]
    ttl: i64,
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
        lock = kept.lock(name) => Some(lock),
    };
    let result = match waited {
        None => Err(Failure::error("context canceled")),
        Some(Err(error)) => Err(error.into()),
        Some(Ok(lock)) => {
            let result = tokio::select! {
                biased;
                result = hold(session, &lock, args.command, &mut interruptions) => result,
                never = warn_unless_renewed(&kept) => match never {},
            };
            // Not an error, because a caller would run the command again.
            if let Err(error) = lock.unlock().await {
                warn(&format!("Warning: unlock failed, the lock ends with its lease: {}", error.message()));
            }
            result
        }
    };
    // The lock is released already; if this fails, the lease expires by itself.
    let _ = kept.close().await;
    result
}

/// A client that is cut off does not learn that its lease has ended.
async fn warn_unless_renewed(kept: &holdfast_client::Session) -> Infallible {
    let mut was_valid = true;
    loop {
        tokio::time::sleep(RENEWAL_CHECK_INTERVAL).await;
        let is_valid = !kept.remaining().is_zero();
        if std::mem::replace(&mut was_valid, is_valid) && !is_valid {
            warn("Warning: lease not renewed in time, there may be another holder");
        }
    }
}

async fn hold(
    session: &Session,
    lock: &Lock,
    command: Vec<OsString>,
    interruptions: &mut Interruptions,
) -> Result<(), Failure> {
    let mut command = command.into_iter();
    if let Some(program) = command.next() {
        let status = run(lock, &program, command.collect(), interruptions).await?;
        return if status.success() { Ok(()) } else { Err(Failure::of_command(status)) };
    }
    let answer = session.client.get(lock.key()).await?;
    if answer.kvs.is_empty() {
        return Err(Failure::error("lock lost on init"));
    }
    session.printer.show(&Listing { answer, style: ValueStyle::Pairs })?;
    tokio::select! {
        biased;
        _ = interruptions.next() => Ok(()),
        _ = lock.lost() => Err(Failure::error("session expired")),
    }
}

/// Runs the command to its end and forwards signals to it. If the lock is lost meanwhile, only warns: resources that
/// check the fencing token stay safe, others do not.
async fn run(
    lock: &Lock,
    program: &OsString,
    rest: Vec<OsString>,
    interruptions: &mut Interruptions,
) -> Result<ExitStatus, Failure> {
    let child = Command::new(program)
        .args(rest)
        .env("ETCD_LOCK_KEY", OsString::from_vec(lock.key().to_vec()))
        .env("ETCD_LOCK_REV", lock.header().revision.to_string())
        .env("HOLDFAST_FENCING_TOKEN", lock.token().to_string())
        .stdin(Stdio::null())
        .spawn();
    let mut child =
        child.map_err(|error| Failure::error(format!("command start failed: {}: {error}", program.display())))?;
    let pid = child.id();
    let (ended, mut end) = oneshot::channel();
    std::thread::spawn(move || ended.send(child.wait()));
    let mut is_lost = false;
    loop {
        tokio::select! {
            biased;
            status = &mut end => {
                let status = status.map_err(|_| Failure::error("command lost"))?;
                return status.map_err(|error| Failure::error(format!("waiting for the command failed: {error}")));
            }
            interruption = interruptions.next() => forward_signal(interruption, pid),
            why = lock.lost(), if !is_lost => {
                is_lost = true;
                warn(&format!("Warning: lock lost while the command runs: {why}"));
            }
        }
    }
}

/// Not for SIGINT at a terminal, which sends it to the command itself.
fn forward_signal(interruption: Interruption, pid: u32) {
    let signal = match interruption {
        Interruption::Interrupt if std::io::stdin().is_terminal() => return,
        Interruption::Interrupt => process::Signal::INT,
        Interruption::Terminate => process::Signal::TERM,
    };
    if let Some(pid) = i32::try_from(pid).ok().and_then(process::Pid::from_raw) {
        // If the process is gone, the caller sees its exit next.
        let _ = process::kill_process(pid, signal);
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
        Some(Ok(leadership)) => {
            let answer = session.client.get(leadership.key()).await?;
            session.printer.show(&Listing { answer, style: ValueStyle::Pairs })?;
            let result = tokio::select! {
                biased;
                _ = interruptions.next() => Ok(()),
                _ = leadership.lost() => Err(Failure::error("elect: session expired")),
                never = warn_unless_renewed(&kept) => match never {},
            };
            let resigned = leadership.resign().await.map_err(Failure::from);
            result.and(resigned)
        }
    };
    // The leadership is released already; if this fails, the lease expires by itself.
    let _ = kept.close().await;
    result
}
