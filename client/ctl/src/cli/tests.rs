//! The command line is consistent, and tests cover every command.

use std::collections::BTreeSet;

use clap::CommandFactory;
use clap::error::ErrorKind;
use holdfast_proto::remedy::Remedy;

use super::*;

/// Checks `command` and all its subcommands; `above` are the ids of the global flags that it inherits.
fn find_collisions(command: &clap::Command, above: &BTreeSet<String>, found: &mut Vec<String>) {
    let id = |one: &clap::Arg| one.get_id().to_string();
    let globals: BTreeSet<String> = command.get_arguments().filter(|one| one.is_global_set()).map(id).collect();
    let own: BTreeSet<String> = command.get_arguments().filter(|one| !one.is_global_set()).map(id).collect();
    let twice = own.iter().chain(&globals).filter(|id| above.contains(*id));
    found.extend(twice.map(|id| format!("{}: {id}", command.get_name())));
    let below: BTreeSet<String> = above.union(&globals).cloned().collect();
    command.get_subcommands().for_each(|sub| find_collisions(sub, &below, found));
}

#[test]
fn no_argument_takes_the_value_of_a_global_flag() {
    let mut found = Vec::new();
    find_collisions(&Cli::command(), &BTreeSet::new(), &mut found);
    assert_eq!(found, Vec::<String>::new());
    let cli = Cli::parse_from(["holdfastctl", "--user", "root:secret", "user", "get", "ann"]);
    assert_eq!(cli.globals.login.as_deref(), Some("root:secret"));
}

/// All subcommands of `command`, each with its full path.
fn all_commands(command: &clap::Command, path: &str, found: &mut BTreeSet<String>) {
    for sub in command.get_subcommands().filter(|sub| sub.get_name() != "help") {
        let path = format!("{path} {}", sub.get_name()).trim_start().to_owned();
        if sub.has_subcommands() {
            all_commands(sub, &path, found);
        } else {
            found.insert(path);
        }
    }
}

/// The subcommand path of a command line.
fn command_in(line: &str) -> String {
    // Input and expected output follow the words.
    let end = [" << ", " => ", " =! "].iter().filter_map(|mark| line.find(mark)).min().unwrap_or(line.len());
    let words = std::iter::once("holdfastctl").chain(line[..end].split(' '));
    let matches = Cli::command().try_get_matches_from(words);
    let (mut matches, mut path) = (matches.unwrap_or_else(|error| panic!("{line}: {error}")), Vec::new());
    while let Some((name, below)) = matches.remove_subcommand() {
        path.push(name);
        matches = below;
    }
    path.join(" ")
}

#[test]
fn every_command_is_run_by_a_test_with_authentication_on() {
    let mut all = BTreeSet::new();
    all_commands(&Cli::command(), "", &mut all);
    let lines = include_str!("../../../../jepsen-style-tests/tests/live/ctl/commands.txt").lines();
    let run: BTreeSet<String> =
        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(command_in).collect();
    assert_eq!(
        all.difference(&run).collect::<Vec<_>>(),
        Vec::<&String>::new(),
        "missing in tests/live/ctl/commands.txt"
    );
}

#[test]
fn every_command_has_a_valid_example() {
    let mut all = BTreeSet::new();
    all_commands(&Cli::command(), "", &mut all);
    // A quoted argument becomes one word.
    let words = |example: &str| example.split('\'').step_by(2).collect::<Vec<_>>().join("{host}");
    let shown = help::examples().map(|example| command_in(&words(example))).collect();
    assert_eq!(all.difference(&shown).collect::<Vec<_>>(), ["man"], "missing in help.rs");
}

#[test]
fn clap_definition_is_valid() {
    help::command().debug_assert();
}

/// Messages name these, and leave their arguments to the operator.
const NAMED_COMMANDS: [&str; 3] = ["holdfastctl gameday", "holdfastctl migrate start", "holdfastctl restore"];

#[test]
fn every_advised_command_is_accepted() {
    let cli = Cli::command();
    let mut advised = advised::quoted_texts();
    let alerts = include_str!("../../../../deploy/prometheus/alerts.yaml").lines();
    let of_alerts = alerts.filter_map(|line| Some(line.trim().strip_prefix("command: ")?.trim_matches('"').to_owned()));
    let lines = Remedy::ALL.iter().map(|remedy| remedy.action.shell_command()).chain(of_alerts);
    let lines = lines.filter(|line| line.starts_with("holdfastctl "));
    advised.extend(lines.flat_map(|line| line.split(" && ").map(|it| ("".into(), it.to_owned())).collect::<Vec<_>>()));
    advised.retain(|(_, text)| text != "holdfastctl COMMAND --help");
    let (mut checked, mut wrong) = (0, Vec::new());
    for (file, text) in advised {
        let mut words = advised::words_of(&text);
        let is_whole = text.starts_with("holdfastctl ");
        // Without the program, a text only names a command and its flags.
        if words.first().is_some_and(|word| cli.find_subcommand(word).is_some()) {
            words.insert(0, "holdfastctl".to_owned());
        } else if !is_whole {
            continue;
        }
        checked += 1;
        let error = cli.clone().try_get_matches_from(&words).err();
        let Some(error) = error.filter(|error| error.kind() != ErrorKind::DisplayHelp) else { continue };
        let lacks_arguments = matches!(
            error.kind(),
            ErrorKind::MissingRequiredArgument | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        );
        let is_placeholder = error.kind() == ErrorKind::ValueValidation && words.iter().any(|it| it == advised::VALUE);
        if !(is_placeholder || lacks_arguments && (!is_whole || NAMED_COMMANDS.contains(&text.as_str()))) {
            wrong.push(format!("{}: `{text}`: {}", file.display(), error.kind()));
        }
    }
    assert!(checked > 100 && wrong.is_empty(), "of {checked} commands:\n{}", wrong.join("\n"));
}
