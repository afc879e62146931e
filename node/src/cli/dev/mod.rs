//! `holdfast dev`: a cluster on this machine, in one terminal or for one test.
//!
//! Each member is a separate process (this program with `serve`), so that it can be killed like a real one. Its log
//! lines are printed with the member's name as prefix.
//!
//! No member outlives this process. To stop the members, it closes the pipes that are their standard input. If it
//! ends before them, the kernel kills them.

mod plan;
mod ports;
mod process;

use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin};
use std::time::Duration;

use clap::{ArgMatches, Args as _, Command, FromArgMatches as _};
use futures::future::{pending, try_join_all};
use holdfast_base::env::{Disk as _, Output, Priority, RealDisk, exit_now};
use holdfast_base::rt;
use tokio::sync::mpsc;

use self::plan::{ARCHIVE_DIR, DevOptions, MemberPlan};
use self::ports::PortsError;
use self::process::ReadySocket;
use super::signals::StopSignals;
use super::{EXIT_OK, EXIT_START_FAILED, EXIT_USAGE, print};

const LOCK_FILE: &str = "LOCK";
/// How long `--json` waits for the members.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the members may take to stop. A paused member never does.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

pub fn command() -> Command {
    DevOptions::augment_args(Command::new("dev"))
        .about("Run a cluster on this machine, with an archive and game days, for trials and tests")
}

#[derive(Debug, thiserror::Error)]
enum DevError {
    #[error("--data-dir {}: {source}", path.display())]
    DataDir { path: PathBuf, source: io::Error },
    #[error("data directory in use: another `holdfast dev` runs in {}; stop it, or change --data-dir", .0.display())]
    InUse(PathBuf),
    #[error(transparent)]
    Ports(#[from] PortsError),
    #[error("start failed: {0}")]
    Start(#[from] io::Error),
    #[error("member ended before the cluster was ready: {0}; its log is above")]
    MemberEnded(String),
    #[error("cluster not ready after {} s: --log-level info shows why", READY_TIMEOUT.as_secs())]
    NotReady,
}

impl DevError {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Ports(PortsError::Unavailable { .. } | PortsError::Record { .. }) => EXIT_START_FAILED,
            Self::DataDir { .. } | Self::Ports(_) => EXIT_USAGE,
            Self::InUse(_) | Self::Start(_) | Self::MemberEnded(_) | Self::NotReady => EXIT_START_FAILED,
        }
    }
}

pub fn run(matches: &ArgMatches) -> u8 {
    let options = match DevOptions::from_arg_matches(matches) {
        Ok(options) => options,
        Err(error) => return print::usage(&error),
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report(&error.into()),
    };
    let code = runtime.block_on(run_cluster(&options)).unwrap_or_else(|error| report(&error));
    // Do not wait for the thread that reads the log of a paused member.
    exit_now(code)
}

fn report(error: &DevError) -> u8 {
    print::error(&format!("holdfast: {error}"));
    error.exit_code()
}

async fn run_cluster(options: &DevOptions) -> Result<u8, DevError> {
    let requested = ports::requested(options.members, options.client_port)?;
    let data_dir = create_data_dir(&options.data_dir)
        .map_err(|source| DevError::DataDir { path: options.data_dir.clone(), source })?;
    // Before the ports, because a second process would replace their record.
    let _lock = RealDisk.lock(&data_dir.join(LOCK_FILE)).map_err(|source| match source.kind() {
        io::ErrorKind::WouldBlock => DevError::InUse(data_dir.clone()),
        _ => DevError::DataDir { path: data_dir.clone(), source },
    })?;
    let reserved = ports::reserve(&data_dir, requested)?;
    let plans = plan::plans(options, &data_dir, &reserved.members);
    let mut signals = StopSignals::install()?;
    let sockets = plans.iter().map(|_| ReadySocket::bind()).collect::<io::Result<Vec<_>>>()?;
    let log = if options.json { Output::stderr() } else { Output::stdout() };
    let mut members = Members::start(&plans, &sockets, &log)?;
    let result = tokio::select! {
        biased;
        _signal = signals.next() => {
            print_line(&log, "stopping");
            Ok(EXIT_OK)
        }
        result = members.run(options, &sockets) => result,
    };
    members.stop().await;
    result
}

fn create_data_dir(path: &Path) -> io::Result<PathBuf> {
    let data_dir = std::path::absolute(path)?;
    RealDisk.create_dir_all(&data_dir.join(ARCHIVE_DIR))?;
    Ok(data_dir)
}

/// Prints without waiting for the reader: members must stop on request even if a pager blocks the output.
fn print_line(log: &Output, text: &str) {
    log.push(format!("{text}\n").as_bytes(), Priority::Normal);
}

/// Messages from the tasks that follow the members.
enum MemberEvent {
    Ended { index: usize },
    OutputClosed,
}

/// The processes of the members, in the order of their plans.
struct Members<'a> {
    plans: &'a [MemberPlan],
    pids: Vec<u32>,
    stdin_pipes: Vec<ChildStdin>,
    /// Closed when all members have ended.
    events: mpsc::Receiver<MemberEvent>,
    log: &'a Output,
}

impl<'a> Members<'a> {
    fn start(plans: &'a [MemberPlan], sockets: &[ReadySocket], log: &'a Output) -> io::Result<Self> {
        let (sender, events) = mpsc::channel(plans.len());
        let mut members = Self { plans, pids: Vec::new(), stdin_pipes: Vec::new(), events, log };
        for (index, (plan, socket)) in plans.iter().zip(sockets).enumerate() {
            let mut member = process::start(plan, socket)?;
            members.pids.push(member.id());
            members.stdin_pipes.extend(member.stdin.take());
            rt::spawn(follow(index, member, log.clone(), sender.clone()));
        }
        Ok(members)
    }

    /// Announces the cluster. Returns the exit code when all members have ended, or the output was closed.
    async fn run(&mut self, options: &DevOptions, sockets: &[ReadySocket]) -> Result<u8, DevError> {
        if options.json {
            self.wait_ready(options, sockets).await?;
            let code = print::output(&json_line(self.plans, &self.pids)?);
            if code != EXIT_OK {
                return Ok(code);
            }
        } else {
            print_line(self.log, &banner(options, self.plans, &self.pids));
        }
        while let Some(event) = self.events.recv().await {
            match event {
                MemberEvent::Ended { index } => print_line(self.log, &restart_advice(&self.plans[index])),
                MemberEvent::OutputClosed => return Ok(print::EXIT_BROKEN_PIPE),
            }
        }
        Ok(EXIT_START_FAILED)
    }

    async fn wait_ready(&mut self, options: &DevOptions, sockets: &[ReadySocket]) -> Result<(), DevError> {
        let plans = self.plans;
        let all_ready = try_join_all(plans.iter().zip(sockets).map(|(plan, socket)| async move {
            if options.wait_for_init { process::wait_listening(plan).await } else { socket.wait_ready().await }
        }));
        let first_ended = async {
            while let Some(event) = self.events.recv().await {
                if let MemberEvent::Ended { index } = event {
                    return index;
                }
            }
            pending().await
        };
        tokio::select! {
            biased;
            index = first_ended => Err(DevError::MemberEnded(plans[index].name.clone())),
            ready = rt::timeout(READY_TIMEOUT, all_ready) => {
                ready.map_err(|_elapsed| DevError::NotReady)??;
                Ok(())
            }
        }
    }

    async fn stop(mut self) {
        self.stdin_pipes.clear();
        let all_ended = async { while self.events.recv().await.is_some() {} };
        if rt::timeout(STOP_TIMEOUT, all_ended).await.is_err() {
            print_line(self.log, "killing the members that have not stopped");
        }
    }
}

/// Prints the log lines of a member until it ends.
async fn follow(index: usize, mut member: Child, log: Output, sender: mpsc::Sender<MemberEvent>) {
    // A send fails if this process is ending.
    let _followed = rt::spawn_blocking(move || {
        let name = ports::member_name(index);
        if let Some(lines) = member.stderr.take() {
            for line in BufReader::new(lines).lines().map_while(Result::ok) {
                print_line(&log, &format!("{name} | {line}"));
                if log.is_pipe_closed() {
                    // All members then stop. A closed log does not disturb them.
                    let _sent = sender.blocking_send(MemberEvent::OutputClosed);
                    break;
                }
            }
        }
        let status = member.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
        print_line(&log, &format!("{name} | ended: {status}"));
        let _sent = sender.blocking_send(MemberEvent::Ended { index });
    })
    .await;
}

/// Each list has one entry for each member.
fn json_line(plans: &[MemberPlan], pids: &[u32]) -> io::Result<String> {
    let serve = [std::env::current_exe()?.display().to_string(), "serve".to_owned()];
    let commands: Vec<_> = plans.iter().map(|plan| [serve.as_slice(), plan.arguments.as_slice()].concat()).collect();
    let endpoints: Vec<_> = plans.iter().map(|plan| &plan.client_url).collect();
    let peer_urls: Vec<_> = plans.iter().map(|plan| &plan.peer_url).collect();
    let line = serde_json::json!({"endpoints": endpoints, "pids": pids, "peer_urls": peer_urls, "commands": commands});
    Ok(line.to_string())
}

fn banner(options: &DevOptions, plans: &[MemberPlan], pids: &[u32]) -> String {
    let urls: Vec<&str> = plans.iter().map(|plan| plan.client_url.as_str()).collect();
    let mut text = String::from("\nThe members of the cluster, and their zones:\n\n");
    for (plan, pid) in plans.iter().zip(pids) {
        text.push_str(&format!("  {}  {}  {:<22}  pid {pid}\n", plan.name, plan.zone, plan.client_url));
    }
    let ctl = program("holdfastctl");
    text.push_str(&format!("\nConsole: {}/console\n\nTry, in another terminal:\n\n", urls[0]));
    text.push_str(&format!("  export ETCDCTL_ENDPOINTS={}\n", urls.join(",")));
    if options.wait_for_init {
        text.push_str(&format!("  {ctl} init\n"));
    }
    text.push_str(&format!("  {ctl} put greeting hello\n  {ctl} status\n\n"));
    if plans.len() >= 3 {
        text.push_str("Kill any one member with kill -9, and the cluster goes on. ");
    }
    text.push_str("Ctrl-C stops all.\nStart with --log-level info to see the log of the members.\n");
    text
}

/// How the user calls a program that is next to this one: `target/debug/holdfastctl`, or only its name.
fn program(name: &str) -> String {
    let path = PathBuf::from(std::env::args_os().next().unwrap_or_default()).with_file_name(name);
    for_shell(&path.display().to_string())
}

fn for_shell(word: &str) -> String {
    shlex::try_quote(word).expect("an argument has no NUL byte").into_owned()
}

/// Has the command that restarts one member while the others run.
fn restart_advice(plan: &MemberPlan) -> String {
    let quoted = |argument: &String| match argument.split_once('=') {
        Some((flag, value)) => format!("{}={}", for_shell(flag), for_shell(value)),
        None => for_shell(argument),
    };
    let arguments: Vec<String> = plan.arguments.iter().map(quoted).collect();
    format!("start it again, in another terminal:\n\n  {} serve {}\n", program("holdfast"), arguments.join(" "))
}
