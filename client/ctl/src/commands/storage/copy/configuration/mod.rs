//! `import --prefix`: loads a file of JSON, YAML or `.env` in one revision.

mod dotenv;
mod output;
mod tree;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use clap::ValueEnum;
use holdfast_admin::prelude::*;
use holdfast_admin::{KeyDifference, OtherKeys, SyncPlan};
use holdfast_proto::text::{decode, size_text};

use self::output::{ChangedKey, LoadTotals, Outcome};
use crate::commands::storage::retry::repeat;
use crate::failure::Failure;
use crate::session::Session;

const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Of the comparison and the write, while other clients write to the prefix.
const ATTEMPTS_MAX: usize = 10;

/// By the name that follows the prefix.
type Values = BTreeMap<String, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum FileFormat {
    Json,
    Yaml,
    Env,
}

impl FileFormat {
    /// Also knows names like `.env` and `.env.production`.
    pub(super) fn of(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_string_lossy().to_ascii_lowercase();
        match name.rsplit_once('.')?.1 {
            "json" => Some(Self::Json),
            "yaml" | "yml" => Some(Self::Yaml),
            "env" => Some(Self::Env),
            _ => name.starts_with(".env.").then_some(Self::Env),
        }
    }

    fn parse(self, text: &str) -> Result<Values, String> {
        // Editors on Windows and old ones on macOS end lines differently, also within a value of several lines.
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let values = match self {
            _ if text.trim().is_empty() => Values::new(),
            Self::Json => tree::of_json(&text)?,
            Self::Yaml => tree::of_yaml(&text)?,
            Self::Env => dotenv::parse(&text)?,
        };
        // A program that has failed leaves this in a pipe, and --prune would delete the whole prefix.
        if values.is_empty() { Err("it has no keys; check what wrote it".to_owned()) } else { Ok(values) }
    }
}

/// Adds a value, whose name must be new.
fn insert(values: &mut Values, name: String, value: String) -> Result<(), String> {
    if values.contains_key(&name) {
        return Err(format!("{name:?} is set twice; remove one"));
    }
    values.insert(name, value);
    if values.len() > SyncPlan::KEYS_MAX {
        return Err(format!("it has over {} keys; load it in parts, under several prefixes", SyncPlan::KEYS_MAX));
    }
    Ok(())
}

pub(super) struct Load<'a> {
    /// `None`: standard input.
    pub(super) file: Option<&'a Path>,
    pub(super) format: Option<FileFormat>,
    pub(super) prefix: Vec<u8>,
    pub(super) other_keys: OtherKeys,
    pub(super) overwrites: bool,
    pub(super) is_dry_run: bool,
    pub(super) timeout: Duration,
}

impl Load<'_> {
    pub(super) async fn run(&self, session: &Session) -> Result<(), Failure> {
        // `config` would also prune `configuration/`.
        if self.prefix.last().is_none_or(|last| !last.is_ascii_punctuation()) {
            return Err(Failure::args("--prefix lacks a separator at its end; write it like config/"));
        }
        let values = self.read()?;
        let client = &session.client;
        for _ in 0..ATTEMPTS_MAX {
            let plan = repeat(self.timeout, async || client.plan_sync(&self.prefix, &values, self.other_keys).await);
            let plan = plan.await?;
            let outcome = if self.is_dry_run {
                Outcome::DryRun
            } else if self.is_blocked_by(&plan) {
                Outcome::Blocked
            } else if let Some(revision) = client.apply_sync(&plan).await? {
                Outcome::Written { revision }
            } else {
                continue;
            };
            return self.report(session, &plan, outcome);
        }
        Err(Failure::condition("other clients keep writing to the prefix, so nothing was changed; use one of its own"))
    }

    fn read(&self) -> Result<Values, Failure> {
        let name = self.file.map_or_else(|| "standard input".to_owned(), |path| path.display().to_string());
        let format = self.format.or_else(|| FileFormat::of(self.file?));
        let format = format.ok_or_else(|| Failure::args(format!("format of {name} unknown; set --format")))?;
        let cannot_read = |error| Failure::file(&format!("cannot read {name}"), &error);
        let input: Box<dyn Read> = match self.file {
            Some(path) => Box::new(File::open(path).map_err(cannot_read)?),
            None => Box::new(io::stdin()),
        };
        let mut bytes = Vec::new();
        input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(cannot_read)?;
        let values = match bytes.len() as u64 {
            ..=FILE_BYTES_MAX => decode(&bytes).and_then(|text| format.parse(&text)),
            _ => Err(format!("it is larger than {}; load it in parts", size_text(FILE_BYTES_MAX))),
        };
        // The text may quote the input.
        values.map_err(|problem| Failure::input(format!("{name}: {}", problem.replace(char::is_control, "?"))))
    }

    fn is_blocked_by(&self, plan: &SyncPlan) -> bool {
        !self.overwrites && plan.differences.iter().any(is_overwritten)
    }

    /// Only a dry run shows values, because they may be secrets.
    fn report(&self, session: &Session, plan: &SyncPlan, outcome: Outcome) -> Result<(), Failure> {
        for difference in &plan.differences {
            if outcome == Outcome::DryRun || outcome == Outcome::Blocked && is_overwritten(difference) {
                session.printer.show(&ChangedKey { difference, has_values: outcome == Outcome::DryRun })?;
            }
        }
        session.printer.show(&LoadTotals { plan, outcome, needs_overwrite: self.is_blocked_by(plan) })?;
        if outcome == Outcome::Blocked { Err(Failure::at_risk()) } else { Ok(()) }
    }
}

fn is_overwritten(difference: &KeyDifference) -> bool {
    difference.then.is_some() && difference.now.is_some()
}

#[cfg(test)]
mod tests;
