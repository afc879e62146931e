//! Runs every command of `holdfastctl` on a cluster with authentication.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Stdio};

use holdfast_client::{Client, Login, Options};
use holdfast_jepsen::testbed::process::{ProcessCluster, command, holdfastctl_bin};

use crate::cluster::{addresses, start_holdfast};

const COMMANDS: &str = include_str!("commands.txt");
const ROOT: &str = "root:secret";
/// Commands that run until interrupted. The test ends them after the expected output.
const ENDLESS: [&str; 3] = ["watch", "elect", "lease keep-alive"];

/// A line of `commands.txt`.
struct Row<'a> {
    words: &'a str,
    input: String,
    /// Must be part of the output.
    expected: &'a str,
    fails: bool,
}

impl<'a> Row<'a> {
    fn parse(line: &'a str) -> Self {
        let (line, expected, fails) = match (line.split_once(" =! "), line.split_once(" => ")) {
            (Some((line, expected)), _) => (line, expected, true),
            (None, Some((line, expected))) => (line, expected, false),
            (None, None) => (line, "", false),
        };
        let (words, input) = line.split_once(" << ").unwrap_or((line, ""));
        Self { words, input: input.replace("\\n", "\n"), expected, fails }
    }

    fn is_endless(&self) -> bool {
        ENDLESS.iter().any(|command| self.words.starts_with(command)) && !self.words.contains("--once")
    }
}

fn start(endpoints: &str, words: &str, input: &str) -> Child {
    let login: &[&str] = if words.starts_with("--user=") { &[] } else { &["--user", ROOT] };
    let mut child = command(&holdfastctl_bin())
        .args(["--endpoints", endpoints, "--command-timeout", "20s"])
        .args(login)
        .args(words.split(' '))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("holdfastctl starts");
    child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("read");
    child
}

/// Runs a command to its end, or until it has printed the expected output if it has no end.
fn run(endpoints: &str, words: &str, row: &Row<'_>) -> String {
    let mut child = start(endpoints, words, &row.input);
    let (mut output, mut out) = (String::new(), BufReader::new(child.stdout.take().expect("piped")));
    while !(row.is_endless() && output.contains(row.expected)) && out.read_line(&mut output).expect("text") > 0 {}
    if row.is_endless() && output.contains(row.expected) {
        child.kill().expect("it goes on");
        child.wait().expect("reaped");
        return output;
    }
    child.stderr.take().expect("piped").read_to_string(&mut output).expect("text");
    let status = child.wait().expect("reaped");
    assert_eq!(status.success(), !row.fails, "{words}: {status}\n{output}");
    assert!(output.contains(row.expected), "{words}: {:?} is not in\n{output}", row.expected);
    output
}

/// The ID in `lease 1234 granted` and `Member 1234 added`.
fn id_in(output: &str) -> String {
    output.split_whitespace().nth(1).expect("an id").to_owned()
}

/// The ID of a follower.
async fn follower(cluster: &ProcessCluster) -> String {
    let login = Login { user: "root".into(), password: "secret".into() };
    let client = Client::connect(cluster.endpoints(), Options { login: Some(login), ..Options::default() });
    let client = client.expect("options");
    let leader = client.find_leader().await.expect("a leader");
    let members = client.member_list().await.expect("a list").members;
    let follower = members.iter().find(|member| member.id != leader && !member.is_learner).expect("three members");
    format!("{:x}", follower.id)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_works_with_authentication_on() {
    let Some(cluster) = start_holdfast(3).await else { return };
    let folder = tempfile::tempdir().expect("a folder");
    let (mut lease, mut learner) = (String::new(), String::new());
    for line in COMMANDS.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let row = Row::parse(line);
        let mut words = row.words.replace("{lease}", &lease).replace("{learner}", &learner);
        words = words.replace("{folder}", folder.path().to_str().expect("text"));
        if words.contains("{follower}") {
            words = words.replace("{follower}", &follower(&cluster).await);
        }
        // A snapshot is taken from one member.
        let endpoints = addresses(&cluster);
        let endpoints = if words.starts_with("snapshot") { endpoints[0].clone() } else { endpoints.join(",") };
        let output = tokio::task::block_in_place(|| run(&endpoints, &words, &row));
        match words.split(' ').take(2).collect::<Vec<_>>().as_slice() {
            ["lease", "grant"] => lease = id_in(&output),
            ["member", "add"] => learner = id_in(&output),
            _ => {}
        }
    }
}
