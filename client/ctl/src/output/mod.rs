//! Output formats.
//!
//! ```text
//! simple   etcdctl's lines, byte for byte
//! json     etcdctl's objects with the same names, order and omissions; bytes in base64
//! table    for people; not available for every response
//! ```
//!
//! A response implements [`Simple`], [`ToJson`] and [`Tabular`], in the module of the command that prints it. Only
//! what several commands print is here. Scripts parse the simple and JSON formats, so they must stay stable.
//!
//! Names, reasons and other stored text come from other users. Tables, [`lines`] and [`line()`] therefore escape what a
//! terminal would interpret. Only the keys and values of etcdctl's simple format are written as they are.

pub(crate) mod age;
pub(crate) mod author;
pub(crate) mod go;
pub(crate) mod json;
pub(crate) mod keys;
pub(crate) mod lost_writes;
pub(crate) mod replication;
mod table;
pub(crate) mod value_diff;

use std::io::Write;

use clap::ValueEnum;
use holdfast_client::proto::v1::{MemberRole, TopologyMember};

pub(crate) use self::json::{Json, Object, ToJson, to_json};
pub(crate) use self::table::{Table, Tabular};
use crate::failure::Failure;
use crate::text::{self, printable};

/// A response as lines of text: byte for byte those of etcdctl, if it has the command.
pub(crate) trait Simple {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Simple,
    Json,
    Table,
}

/// Format of keys and values in simple output and in tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ByteStyle {
    Raw,
    Hex,
}

impl ByteStyle {
    pub(crate) fn show(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Raw => bytes.to_vec(),
            Self::Hex => bytes.iter().flat_map(|byte| format!("\\x{byte:02x}").into_bytes()).collect(),
        }
    }

    /// On one line, for a cell of a table.
    pub(crate) fn escaped(self, bytes: &[u8]) -> String {
        let text = String::from_utf8_lossy(&self.show(bytes)).into_owned();
        if self == Self::Hex { text } else { text::escaped(&text) }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Printer {
    format: Format,
    bytes: ByteStyle,
}

impl Printer {
    pub(crate) fn new(format: Format, bytes: ByteStyle) -> Self {
        Self { format, bytes }
    }

    pub(crate) fn show<A: Simple + ToJson + Tabular + ?Sized>(&self, answer: &A) -> Result<(), Failure> {
        match self.format {
            Format::Simple => write(&answer.simple(self.bytes)),
            Format::Json => write(&json::text(&answer.json())),
            Format::Table => match answer.table(self.bytes) {
                Some(tables) => write(tables.iter().map(Table::text).collect::<Vec<_>>().join("\n").as_bytes()),
                None => Err(no_table()),
            },
        }
    }

    /// For the responses of `member`, the only ones whose JSON etcdctl changes with `--hex`.
    pub(crate) fn show_members<A: Simple + ToJson + Tabular>(&self, answer: &A) -> Result<(), Failure> {
        match (self.format, self.bytes) {
            (Format::Json, ByteStyle::Hex) => write(&json::text(&answer.json().with_hex_ids())),
            _ => self.show(answer),
        }
    }

    /// For a file.
    pub(crate) fn render<A: Simple + ToJson>(format: Format, answer: &A) -> Vec<u8> {
        if format == Format::Json { json::text(&answer.json()) } else { answer.simple(ByteStyle::Raw) }
    }

    /// Fails for the format `table`. For commands that must not find out after they have written.
    pub(crate) fn reject_table(self) -> Result<(), Failure> {
        if self.format == Format::Table { Err(no_table()) } else { Ok(()) }
    }

    /// Prints responses that only programs need.
    pub(crate) fn show_if_json(&self, answer: &impl ToJson) -> Result<(), Failure> {
        if self.format == Format::Json { write(&json::text(&answer.json())) } else { Ok(()) }
    }
}

/// `1 key`, `2 keys`.
pub(crate) fn counted(count: impl Into<u64>, noun: &str) -> String {
    match count.into() {
        1 => format!("1 {noun}"),
        count => format!("{count} {noun}s"),
    }
}

/// Each item stays one line, whatever it contains.
pub(crate) fn lines(lines: impl Iterator<Item = String>) -> Vec<u8> {
    lines.map(|line| printable(&line) + "\n").collect::<String>().into_bytes()
}

fn no_table() -> Failure {
    Failure::feature("table not supported as output format; use -w simple or -w json")
}

/// Prints a line that is the same in every format.
pub(crate) fn line(text: &str) -> Result<(), Failure> {
    write(&lines(std::iter::once(text.to_owned())))
}

pub(crate) fn write(text: &[u8]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    out.write_all(text).and_then(|()| out.flush()).map_err(|error| Failure::answer(&error))
}

/// Its part in Raft, and its `--role` unless that is the usual one.
pub(crate) fn role_text(member: &TopologyMember) -> String {
    match (member.role().as_str_name().to_lowercase(), member.member_role()) {
        (in_raft, MemberRole::Data) => in_raft,
        (in_raft, role) => format!("{in_raft}, {}", role.name()),
    }
}

/// The ID stands for a member that has not published its name yet.
pub(crate) fn name_or_id(name: &str, id: u64) -> String {
    if name.is_empty() { format!("{id:x}") } else { name.to_owned() }
}

/// Whether the other members reach this one. If not, its applied index is unknown.
pub(crate) fn is_reachable(member: &TopologyMember) -> bool {
    member.health != "unreachable"
}
