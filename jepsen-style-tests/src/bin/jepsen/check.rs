//! `jepsen check`: one line for each history file, and one exit code for all.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use holdfast_jepsen::checker::linearizable::{self, CONFIGURATIONS_MAX, CheckResult, Explanation};
use holdfast_jepsen::history::register::RegisterModel;
use holdfast_jepsen::history::text::{Keyed, Text};
use holdfast_jepsen::history::{HistoryError, Operation, register_edn, register_log, text_by_key, timeline_svg};
use thiserror::Error;

const NOT_LINEARIZABLE: u8 = 1;
const UNDECIDED: u8 = 2;

/// Checks whether histories are linearizable; prints `FILE linearizable | not-linearizable | undecided` for each
#[derive(clap::Args)]
#[command(after_help = "Shapes, by the name's ending:
  .log  Jepsen's log lines: one register with read, write and cas that starts at nil
  .txt  a map a line, {:process 0, :type :invoke, :f :append, :key \"k\", :value \"v\"}: get, put, append by key
  .edn  maps in EDN: one register with read, write and cas that starts at 0

Exit code:
  0  every history is linearizable
  1  at least one is not
  2  none is known not to be, but one is undecided or cannot be read (stderr names the line); also wrong arguments")]
pub struct Check {
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Draw the history, with the operations that fit in no order marked: an .svg or .html file; only with a single
    /// FILE
    #[arg(long, value_name = "FILE.svg|html", value_parser = picture_path)]
    picture: Option<PathBuf>,
    /// Explain on stderr why a history is not linearizable
    #[arg(long)]
    explain: bool,
    /// Configurations tried for one object before it counts as undecided; 4 million need about 1 GB
    #[arg(long, value_name = "N", default_value_t = CONFIGURATIONS_MAX as u64,
          value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    configurations_max: u64,
}

#[derive(Debug, Error)]
enum CheckError {
    #[error("read failed: {0}")]
    Read(#[source] io::Error),
    #[error("{0}")]
    History(#[from] HistoryError),
    #[error("unknown file type; use .log, .txt or .edn")]
    Shape,
    #[error("write failed: {path}: {source}", path = .path.display())]
    Picture { path: PathBuf, source: io::Error },
}

fn picture_path(given: &str) -> Result<PathBuf, String> {
    match Path::new(given).extension().and_then(|ending| ending.to_str()) {
        Some("svg" | "html") => Ok(PathBuf::from(given)),
        _ => Err("unknown picture type; use .svg or .html".to_owned()),
    }
}

impl Check {
    pub fn run(&self) -> ExitCode {
        if self.picture.is_some() && self.files.len() > 1 {
            eprintln!("jepsen check: --picture needs one history, got {}", self.files.len());
            return ExitCode::from(UNDECIDED);
        }
        let (mut violated, mut unclear) = (false, false);
        for file in &self.files {
            let result = self.check_history(file);
            let word = result.as_ref().map_or_else(|_| "undecided".to_owned(), ToString::to_string);
            match result {
                Ok(CheckResult::Linearizable) => {}
                Ok(CheckResult::NotLinearizable(_)) => violated = true,
                Ok(CheckResult::Undecided { configurations }) => {
                    unclear = true;
                    let file = file.display();
                    eprintln!("jepsen check: {file}: undecided after {configurations} configurations of one object");
                }
                Err(error) => {
                    unclear = true;
                    eprintln!("jepsen check: {}: {error}", file.display());
                }
            }
            // The exit code has the result even if the pipe is closed.
            let _ = writeln!(io::stdout(), "{} {word}", file.display());
        }
        match (violated, unclear) {
            (true, _) => ExitCode::from(NOT_LINEARIZABLE),
            (false, true) => ExitCode::from(UNDECIDED),
            (false, false) => ExitCode::SUCCESS,
        }
    }

    fn check_history(&self, file: &Path) -> Result<CheckResult, CheckError> {
        let text = fs::read_to_string(file).map_err(CheckError::Read)?;
        let budget = usize::try_from(self.configurations_max).unwrap_or(usize::MAX);
        let register = |initial, operations: Vec<_>| {
            let result = linearizable::check(&RegisterModel { initial }, &operations, budget);
            self.show(file, &operations, result)
        };
        match file.extension().and_then(|ending| ending.to_str()) {
            Some("log") => register(None, register_log(&text)?),
            Some("edn") => register(Some(0), register_edn(&text)?),
            Some("txt") => {
                let operations = text_by_key(&text)?;
                let split = |keyed: &Keyed| (keyed.key.clone(), keyed.action.clone());
                let result = linearizable::check_by_key(&Text, &operations, split, budget);
                self.show(file, &operations, result)
            }
            _ => Err(CheckError::Shape),
        }
    }

    fn show<A: std::fmt::Display>(
        &self,
        file: &Path,
        operations: &[Operation<A>],
        result: CheckResult,
    ) -> Result<CheckResult, CheckError> {
        if let (true, CheckResult::NotLinearizable(explanation)) = (self.explain, &result) {
            explain(file, operations, explanation);
        }
        if let Some(path) = &self.picture {
            let name = file.display().to_string();
            let page = path.extension().is_some_and(|ending| ending == "html");
            let drawn = if page { timeline_svg::html } else { timeline_svg::svg }(&name, operations, &result);
            fs::write(path, drawn).map_err(|source| CheckError::Picture { path: path.clone(), source })?;
        }
        Ok(result)
    }
}

fn explain<A: std::fmt::Display>(file: &Path, operations: &[Operation<A>], explanation: &Explanation) {
    let stuck = &operations[explanation.stuck];
    let (process, action, line) = (stuck.process.0, &stuck.action, stuck.line);
    eprintln!("{}: not linearizable: `{action}` of process {process}, line {line}", file.display());
    for partial in &explanation.partial {
        let last = partial.order.last().map(|&index| &operations[index]);
        let last = last.map_or_else(String::new, |last| format!(" (line {}: {})", last.line, last.action));
        eprintln!("  an order of {} operations{last} leaves {}", partial.order.len(), partial.state);
    }
}
