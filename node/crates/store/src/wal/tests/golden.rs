//! Runs the scripts in `node/crates/store/tests/scripts/wal/`: commands (`> ...`) and their expected output.
//!
//! `UPDATE_GOLDEN=1` writes the actual output; review the diff.
//!
//! ```text
//! open [member=N]            kill                     crash keep=none|prefix|subset seed=N
//! vote TERM NODE             append TERM A..B "TEXT"  sync    truncate TERM INDEX|all    purge TERM INDEX    prepare
//! read A..B                  fill TERM A..B "TEXT"    state   ls    mark    rewind
//! flip|zero|junk|eio  id|head|payload|entry INDEX     flip|zero|junk|eio header FIRST
//! flip|zero|delete FILE      keep FILE    restore FILE    plant FILE "TEXT"    resize FILE BYTES    rename FILE FILE
//! newer FILE                 copy id|entry INDEX over INDEX      lose FILE   misdirect FILE OFFSET   (its next write)
//! ```
//!
//! `power N` fails everything after N more disk changes, until the crash; `sync-fails` fails the next sync.
//! `mark` saves the disk, `rewind` restores it, `wipe` replaces it. `live` applies a fault to the running
//! log.
//!
//! A FILE is in the log's directory; `seg:N` is the segment that starts at N. Without `live`, `flip` and other faults
//! stop the process first.

use std::collections::BTreeMap;
use std::fmt::Write;

use holdfast_base::env::{CrashPolicy, Disk, OpenMode, RealDisk};
use holdfast_base::types::Vote;

use super::fixture::{Corruption, FileRange, Part, WalFixture, segment_path};
use super::*;
use crate::wal::CorruptEntry;
use crate::wal::meta::{META_NAMES, META_OFFSETS};

struct ScriptRunner {
    fixture: WalFixture,
    saved_bytes: BTreeMap<String, Vec<u8>>,
    saved_disk: Option<FaultyDisk>,
}

type CommandOutput = Result<String, String>;

fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (position, part) in line.split('"').enumerate() {
        match position % 2 {
            0 => words.extend(part.split_whitespace().map(String::from)),
            _ => words.push(part.to_owned()),
        }
    }
    words
}

fn number(word: &str) -> u64 {
    word.parse().unwrap_or_else(|_| panic!("{word:?} is not a number"))
}

fn range(word: &str) -> std::ops::Range<u64> {
    match word.split_once("..") {
        Some((from, to)) => number(from)..number(to),
        None => number(word)..number(word) + 1,
    }
}

fn path(word: &str) -> std::path::PathBuf {
    word.strip_prefix("seg:").map_or_else(|| Path::new(DIR).join(word), |first| segment_path(number(first)))
}

/// Where the file's first record begins.
fn record_start(file: &str) -> u64 {
    META_NAMES.iter().position(|name| *name == file).map_or(0, |copy| META_OFFSETS[copy])
}

fn format_corrupt_entries(corrupt_entries: &[CorruptEntry]) -> String {
    corrupt_entries.iter().map(|corrupt_entry| corrupt_entry.log_id().to_string()).collect::<Vec<_>>().join(" ")
}

fn show<T: std::fmt::Display>(value: Option<T>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}

fn show_vote(vote: Option<Vote>) -> String {
    vote.map_or("-".to_owned(), |vote| format!("term {} node {}", vote.term, vote.node))
}

impl ScriptRunner {
    fn run_command(&mut self, line: &str) -> CommandOutput {
        let words = words(line);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        match words.as_slice() {
            ["open", rest @ ..] => self.open(rest),
            ["kill"] => {
                self.fixture.close();
                self.fixture.disk.kill();
                Ok(String::new())
            }
            ["crash", keep, seed] => self.crash(keep, seed),
            ["state"] => Ok(self.state()),
            ["ls"] => Ok(self.fixture.disk.list(Path::new(DIR)).map_err(|error| error.to_string())?.join("\n")),
            ["vote" | "append" | "sync" | "truncate" | "purge" | "prepare" | "read" | "fill", ..] => {
                self.run_log_command(&words)
            }
            ["sync-fails"] => {
                self.fixture.disk.fail_next_sync();
                Ok(String::new())
            }
            ["power", changes] => {
                self.fixture.disk.power_off_after(number(changes));
                Ok(String::new())
            }
            ["lose", file] => {
                self.fixture.disk.lose_next_write(&path(file));
                Ok(String::new())
            }
            ["misdirect", file, offset] => {
                self.fixture.disk.misdirect_next_write(&path(file), number(offset));
                Ok(String::new())
            }
            ["live", rest @ ..] => {
                self.fixture.locate_entries();
                self.corrupt(rest);
                Ok(String::new())
            }
            _ => {
                self.fixture.close();
                self.fixture.disk.kill();
                self.corrupt(&words);
                Ok(String::new())
            }
        }
    }

    fn open(&mut self, rest: &[&str]) -> CommandOutput {
        self.fixture.close();
        let member = rest.first().map(|word| number(word.strip_prefix("member=").unwrap()));
        let member = member.map_or(IDENTITY.member, MemberId);
        let opened = self.fixture.open_as(WalIdentity { member, ..IDENTITY }).map_err(|error| error.to_string())?;
        let mut output = format!("{:?}", opened.origin).to_lowercase();
        for repaired in &opened.repairs {
            write!(output, "\nrepaired: {repaired}").unwrap();
        }
        if !opened.corrupt_entries.is_empty() {
            write!(output, "\ncorrupt entries: {}", format_corrupt_entries(&opened.corrupt_entries)).unwrap();
        }
        write!(output, "\n{}", self.state()).unwrap();
        Ok(output)
    }

    fn crash(&mut self, keep: &str, seed: &str) -> CommandOutput {
        self.fixture.close();
        let policy = match keep {
            "keep=none" => CrashPolicy::LoseUnsynced,
            "keep=prefix" => CrashPolicy::KeepPrefix,
            "keep=subset" => CrashPolicy::KeepSubset,
            other => panic!("{other}"),
        };
        let disk = self.fixture.disk.copy(number(seed.strip_prefix("seed=").unwrap()));
        disk.crash(policy);
        self.fixture.disk = disk;
        Ok(String::new())
    }

    fn state(&self) -> String {
        let log = self.fixture.log();
        let (first, last, purged) = (show(log.first()), show(log.last()), show(log.purged()));
        format!("first {first} last {last} purged {purged} vote {}", show_vote(log.vote()))
    }

    fn run_log_command(&mut self, words: &[&str]) -> CommandOutput {
        let log = self.fixture.log();
        let done = |result: Result<(), crate::wal::WalError>| {
            result.map(|()| String::new()).map_err(|error| error.to_string())
        };
        match words {
            ["vote", term, node] => {
                done(log.save_vote(Vote { term: number(term), node: number(node), committed: false }))
            }
            ["append", term, indexes, text] => {
                let entries: Vec<_> =
                    range(indexes).map(|index| entry(number(term), index, text.to_string())).collect();
                done(log.append(&entries))
            }
            ["sync"] => log.sync().map(|last| format!("durable {}", show(last))).map_err(|error| error.to_string()),
            ["truncate", "all"] => done(log.truncate_after(None)),
            ["truncate", term, index] => {
                done(log.truncate_after(Some(LogId { term: number(term), index: number(index) })))
            }
            ["purge", term, index] => done(log.purge(LogId { term: number(term), index: number(index) })),
            ["prepare"] => log.preallocate_next().map(|how| format!("{how:?}")).map_err(|error| error.to_string()),
            ["read", indexes] => {
                let entries = log.read(range(indexes), usize::MAX).map_err(|error| error.to_string())?;
                let text = |entry: &RawEntry| String::from_utf8_lossy(&entry.payload).into_owned();
                Ok(entries.iter().map(|entry| format!("{} {:?}\n", entry.log_id, text(entry))).collect())
            }
            ["fill", term, indexes, text] => {
                for index in range(indexes) {
                    let entry = entry(number(term), index, text.to_string());
                    log.restore_entry(&entry).map_err(|error| error.to_string())?;
                }
                Ok(String::new())
            }
            other => panic!("no such command: {other:?}"),
        }
    }

    fn corrupt(&mut self, words: &[&str]) {
        let disk = self.fixture.disk.clone();
        let part = |word: &str| match word {
            "id" => Part::IndexRecord,
            "head" => Part::Head,
            "payload" => Part::Payload,
            "entry" => Part::Frame,
            other => panic!("no such part: {other}"),
        };
        let corruption = |word: &str| match word {
            "flip" => Corruption::Flip,
            "zero" => Corruption::Zero,
            "junk" => Corruption::Random,
            "eio" => Corruption::Unreadable,
            other => panic!("no such command: {other}"),
        };
        match words {
            ["wipe"] => self.fixture.disk = FaultyDisk::new(7),
            ["mark"] => self.saved_disk = Some(disk.copy(7)),
            ["rewind"] => self.fixture.disk = self.saved_disk.as_ref().expect("nothing was marked").copy(7),
            ["delete", file] => disk.delete(&path(file)),
            ["keep", file] => {
                self.saved_bytes.insert(file.to_string(), disk.contents(&path(file)).unwrap());
            }
            ["restore", file] => disk.write_durable(&path(file), &self.saved_bytes[*file]),
            ["newer", file] => {
                let (file, start) = (path(file), record_start(file));
                let mut bytes = disk.contents(&file).unwrap().split_off(start as usize);
                let end = 16 + u32::from_le_bytes(bytes[12..16].try_into().unwrap()) as usize;
                bytes[8] += 1;
                let crc = crc32fast::hash(&bytes[..end]);
                bytes[end..end + 4].copy_from_slice(&crc.to_le_bytes());
                disk.overwrite(&file, start, &bytes);
            }
            ["plant", file, text] => disk.write_durable(&path(file), text.as_bytes()),
            ["resize", file, bytes] => disk.resize(&path(file), number(bytes)),
            ["rename", from, to] => {
                disk.write_durable(&path(to), &disk.contents(&path(from)).unwrap());
                disk.delete(&path(from));
            }
            ["copy", what, from, "over", to] => {
                let bytes = self.fixture.bytes(&self.fixture.location(number(from), part(what)));
                let to = self.fixture.location(number(to), part(what));
                disk.overwrite(&to.path, to.range.start, &bytes);
            }
            [how, "header", first] => {
                self.fixture.corrupt(corruption(how), &FileRange { path: segment_path(number(first)), range: 0..84 });
            }
            [how, what, index] => {
                self.fixture.corrupt(corruption(how), &self.fixture.location(number(index), part(what)));
            }
            [how, file] => {
                let start = record_start(file);
                self.fixture.corrupt(corruption(how), &FileRange { path: path(file), range: start..start + 100 });
            }
            other => panic!("no such command: {other:?}"),
        }
    }
}

fn transcript(script: &str) -> String {
    let mut runner = ScriptRunner { fixture: WalFixture::new(), saved_bytes: BTreeMap::new(), saved_disk: None };
    let mut out = String::new();
    for line in script.lines() {
        let Some(command) = line.strip_prefix("> ") else {
            if line.is_empty() || line.starts_with('#') {
                writeln!(out, "{line}").unwrap();
            }
            continue;
        };
        writeln!(out, "{line}").unwrap();
        let (output, prefix) = match runner.run_command(command) {
            Ok(printed) => (printed, ""),
            Err(error) => (error, "error: "),
        };
        for printed in output.lines() {
            writeln!(out, "{prefix}{printed}").unwrap();
        }
    }
    out
}

fn run(name: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts/wal").join(name).with_extension("txt");
    let script = RealDisk.open(&file, OpenMode::Read).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let mut bytes = vec![0; script.len().unwrap() as usize];
    script.read_exact_at(&mut bytes, 0).unwrap();
    let expected = String::from_utf8(bytes).unwrap();
    let found = transcript(&expected);
    if found != expected && std::env::var_os("UPDATE_GOLDEN").is_some() {
        let script = RealDisk.open(&file, OpenMode::ReadWrite).unwrap();
        script.set_len(0).unwrap();
        script.write_all_at(found.as_bytes(), 0).unwrap();
        return;
    }
    for (line, (found, expected)) in found.lines().zip(expected.lines()).enumerate() {
        assert_eq!(found, expected, "{name}.txt, line {}", line + 1);
    }
    assert_eq!(found.lines().count(), expected.lines().count(), "{name}.txt has another length");
}

macro_rules! scripts {
    ($($name:ident)*) => {
        $(#[test] fn $name() { run(stringify!($name)); })*
    };
}

scripts! {
    everyday
    entry_rows
    torn_tail
    chain
    segments
    vote
    identity
    filling
}
