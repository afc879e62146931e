//! `holdfast dev`: three members in three zones, in one terminal.
//!
//! Each member is a separate process (this program with `serve`), so that it can be killed like a real one. Its log
//! lines are printed with the member's name as prefix. Each member's standard input is a pipe from this process, so the
//! members stop when this process ends for any reason.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Process, Stdio};

use clap::{Arg, ArgMatches, Command};
use holdfast_base::env::{Disk as _, Output, Priority, RealDisk, flush_outputs};
use holdfast_base::rt;
use tokio::sync::mpsc;

use super::signals::StopSignals;
use super::{EXIT_OK, EXIT_START_FAILED, EXIT_USAGE, print, serve};

const MEMBERS: u16 = 3;
/// Distance between the ports of two members, as in etcd's example cluster: 2379, 12379, 22379.
const PORT_STEP: u16 = 10_000;
const ARCHIVE_DIR: &str = "archive";

pub fn command() -> Command {
    Command::new("dev")
        .about("Run three members in three zones on this machine, with an archive and game days, for trials")
        .arg(
            Arg::new("data-dir")
                .long("data-dir")
                .value_name("DIR")
                .default_value("holdfast-dev")
                .help("Directory for the data of the members and their archive; existing data is used again"),
        )
        .arg(
            Arg::new("client-port")
                .long("client-port")
                .value_name("PORT")
                .default_value("2379")
                .value_parser(clap::value_parser!(u16).range(1..=45_000))
                .help("Client port of the first member; the others are 10000 and 20000 higher, peer ports one higher"),
        )
        .arg(
            Arg::new("log-level")
                .long("log-level")
                .value_name("LEVEL")
                .default_value("error")
                .help("Log level of the members: debug, info, warn or error"),
        )
}

struct MemberPlan {
    name: String,
    zone: String,
    client_url: String,
    arguments: Vec<String>,
}

pub fn run(matches: &ArgMatches) -> u8 {
    let data_dir = matches.get_one::<String>("data-dir").map(PathBuf::from).unwrap_or_default();
    let first_port = matches.get_one::<u16>("client-port").copied().unwrap_or(2379);
    let log_level = matches.get_one::<String>("log-level").map_or("error", String::as_str);
    let create = |dir: PathBuf| RealDisk.create_dir_all(&dir.join(ARCHIVE_DIR)).map(|()| dir);
    let plans = match std::path::absolute(&data_dir).and_then(create) {
        Ok(data_dir) => plans(&data_dir, first_port, log_level),
        Err(error) => {
            print::error(&format!("holdfast: --data-dir {}: {error}", data_dir.display()));
            return EXIT_USAGE;
        }
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            print::error(&format!("holdfast: runtime start failed: {error}"));
            return EXIT_START_FAILED;
        }
    };
    let code = runtime.block_on(run_members(&plans));
    flush_outputs();
    code
}

fn plans(data_dir: &Path, first_port: u16, log_level: &str) -> Vec<MemberPlan> {
    let name = |number: u16| format!("n{}", number + 1);
    let client_url = |number: u16| format!("http://127.0.0.1:{}", first_port + number * PORT_STEP);
    let peer_url = |number: u16| format!("http://127.0.0.1:{}", first_port + 1 + number * PORT_STEP);
    let members: Vec<String> = (0..MEMBERS).map(|number| format!("{}={}", name(number), peer_url(number))).collect();
    let plan = |number: u16| {
        let zone = format!("zone-{}", char::from(b"abc"[usize::from(number)]));
        let arguments = [
            ("name", name(number)),
            ("zone", zone.clone()),
            ("data-dir", data_dir.join(name(number)).display().to_string()),
            ("listen-client-urls", client_url(number)),
            ("listen-peer-urls", peer_url(number)),
            ("initial-cluster", members.join(",")),
            ("initial-cluster-token", "holdfast-dev".to_owned()),
            ("archive-url", data_dir.join(ARCHIVE_DIR).display().to_string()),
            ("allow-gameday", "true".to_owned()),
            ("log-format", "console".to_owned()),
            ("log-level", log_level.to_owned()),
        ];
        let arguments = arguments.into_iter().map(|(flag, value)| format!("--{flag}={value}")).collect();
        MemberPlan { name: name(number), zone, client_url: client_url(number), arguments }
    };
    (0..MEMBERS).map(plan).collect()
}

/// Messages from the tasks that follow the members.
enum MemberEvent {
    Ended {
        name: String,
        status: String,
    },
    /// Standard output was closed.
    OutputClosed,
}

/// Prints without waiting for the reader: members must stop on request even if a pager blocks the output.
fn print_line(text: &str) {
    Output::stdout().push(format!("{text}\n").as_bytes(), Priority::Normal);
}

async fn run_members(plans: &[MemberPlan]) -> u8 {
    let mut signals = match StopSignals::install() {
        Ok(signals) => signals,
        Err(error) => {
            print::error(&format!("holdfast: signal handler setup failed: {error}"));
            return EXIT_START_FAILED;
        }
    };
    let (sender, mut events) = mpsc::channel(usize::from(MEMBERS));
    let (mut stdin_pipes, mut pids) = (Vec::new(), Vec::new());
    for plan in plans {
        match start(plan) {
            Ok(mut member) => {
                stdin_pipes.push(member.stdin.take());
                pids.push(member.id());
                rt::spawn(forward_output(plan.name.clone(), member, sender.clone()));
            }
            Err(error) => {
                print::error(&format!("holdfast: member start failed: {}: {error}", plan.name));
                return EXIT_START_FAILED;
            }
        }
    }
    drop(sender);
    print_line(&banner(plans, &pids));
    let mut code = EXIT_START_FAILED;
    let mut left = plans.len();
    while left > 0 {
        tokio::select! {
            biased;
            next = events.recv() => match next {
                Some(MemberEvent::Ended { name, status }) => {
                    left -= 1;
                    print_line(&format!("{name} | ended: {status}"));
                    if !stdin_pipes.is_empty() {
                        print_line(&restart_command(plans, &name));
                    }
                }
                Some(MemberEvent::OutputClosed) => (code, stdin_pipes) = (print::EXIT_BROKEN_PIPE, Vec::new()),
                None => break,
            },
            _signal = signals.next() => {
                print_line("stopping");
                (code, stdin_pipes) = (EXIT_OK, Vec::new());
            }
        }
    }
    code
}

fn start(plan: &MemberPlan) -> std::io::Result<Child> {
    let mut process = Process::new(std::env::current_exe()?);
    // Settings exported for one member, such as ETCD_WAL_DIR, must not apply to all three.
    let is_setting = |name: &&String| name.starts_with("ETCD_") || name.starts_with("HOLDFAST_");
    for name in serve::environment().keys().filter(is_setting) {
        process.env_remove(name);
    }
    process
        .arg("serve")
        .arg(format!("--{}", serve::STOP_WITH_PARENT))
        .args(&plan.arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::inherit())
        .stderr(Stdio::piped())
        .spawn()
}

/// Prints the log lines of a member until it ends.
async fn forward_output(name: String, mut member: Child, sender: mpsc::Sender<MemberEvent>) {
    let (shown, closed_sender) = (name.clone(), sender.clone());
    let followed = rt::spawn_blocking(move || {
        if let Some(lines) = member.stderr.take() {
            for line in BufReader::new(lines).lines().map_while(Result::ok) {
                print_line(&format!("{shown} | {line}"));
                if Output::stdout().is_pipe_closed() {
                    // All members then stop. A closed log does not disturb them.
                    let _already_closed = closed_sender.blocking_send(MemberEvent::OutputClosed);
                    break;
                }
            }
        }
        member.wait()
    })
    .await;
    let how = match followed.and_then(|waited| waited) {
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    // The receiver is gone if this process is ending.
    let _at_the_end = sender.send(MemberEvent::Ended { name, status: how }).await;
}

fn banner(plans: &[MemberPlan], pids: &[u32]) -> String {
    let urls: Vec<&str> = plans.iter().map(|plan| plan.client_url.as_str()).collect();
    let mut text = String::from("\nA cluster of three members in three zones:\n\n");
    for (plan, pid) in plans.iter().zip(pids) {
        text.push_str(&format!("  {}  {}  {:<22}  pid {pid}\n", plan.name, plan.zone, plan.client_url));
    }
    text.push_str(&format!(
        "\nConsole: {}/console\n\nTry, in another terminal:\n\n  \
         export ETCDCTL_ENDPOINTS={}\n  \
         {ctl} put greeting hello\n  \
         {ctl} status\n\n\
         Kill any one member with kill -9, and the cluster goes on. Ctrl-C stops all.\n\
         Start with --log-level info to see the log of the members.\n",
        urls[0],
        urls.join(","),
        ctl = program("holdfastctl"),
    ));
    text
}

/// How the user calls a program that is next to this one: `target/debug/holdfastctl`, or only its name.
fn program(name: &str) -> String {
    PathBuf::from(std::env::args_os().next().unwrap_or_default()).with_file_name(name).display().to_string()
}

/// The command that restarts one member while the others run.
fn restart_command(plans: &[MemberPlan], name: &str) -> String {
    let Some(plan) = plans.iter().find(|plan| plan.name == name) else { return String::new() };
    format!("start it again, in another terminal:\n\n  {} serve {}\n", program("holdfast"), plan.arguments.join(" "))
}

#[cfg(test)]
mod tests {
    use holdfast_node::config::{CompatMode, Sources};

    use super::*;

    #[test]
    fn members_share_the_initial_cluster() {
        let plans = plans(Path::new("/tmp/dev"), 2379, "info");
        let urls: Vec<&str> = plans.iter().map(|plan| plan.client_url.as_str()).collect();
        assert_eq!(urls, ["http://127.0.0.1:2379", "http://127.0.0.1:12379", "http://127.0.0.1:22379"]);
        let cluster = "--initial-cluster=n1=http://127.0.0.1:2380,n2=http://127.0.0.1:12380,n3=http://127.0.0.1:22380";
        assert!(plans.iter().all(|plan| plan.arguments.iter().any(|argument| argument == cluster)));
        assert!(plans[1].arguments.contains(&"--data-dir=/tmp/dev/n2".to_owned()));
        assert!(restart_command(&plans, "n2").contains("--zone=zone-b"));
    }

    /// `serve` must accept the arguments that `dev` passes.
    #[test]
    fn serve_accepts_the_generated_arguments() {
        for plan in plans(Path::new("/tmp/dev"), 2379, "info") {
            let line = ["holdfast".to_owned(), "serve".to_owned()].into_iter().chain(plan.arguments);
            let matches = super::super::command().try_get_matches_from(line).unwrap();
            let (_, matches) = matches.subcommand().unwrap();
            let sources = Sources::gather(CompatMode::Holdfast, &super::super::flags_of(matches), &[].into(), None);
            let config = holdfast_node::config::resolve(&sources.unwrap(), |_| false).unwrap();
            assert_eq!((config.settings.name, config.settings.zone), (plan.name, plan.zone));
        }
    }
}
