//! Output formats.
//!
//! ```text
//! simple   etcdctl's lines, byte for byte
//! json     etcdctl's objects with the same names, order and omissions; bytes in base64
//! table    for people; not available for every response
//! ```
//!
//! A response implements [`Simple`], [`ToJson`] and [`Tabular`], each in the file of that name.

mod age;
mod audit;
mod auth;
mod backup;
mod events;
mod gameday;
pub(crate) mod go;
mod incident;
mod json;
mod outbox;
mod policy;
mod restore;
mod simple;
mod status;
mod table;

use std::collections::BTreeMap;
use std::io::Write;

use clap::ValueEnum;
use holdfast_client::AttachedKeys;
use holdfast_client::proto::etcdserverpb::{
    AlarmResponse, HashKvResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse, Member, MemberAddResponse,
    RangeResponse, ResponseHeader, StatusResponse,
};
use holdfast_client::proto::v1::{MemberRole, TopologyMember};

use crate::failure::Failure;
pub(crate) use audit::AuditOutcome;
pub(crate) use auth::TextAnswer;
pub(crate) use events::Timeline;
pub(crate) use gameday::GamedayReport;
pub(crate) use incident::Incident;
pub(crate) use json::ToJson;
pub(crate) use outbox::OutboxEntries;
pub(crate) use policy::{Limits, Switches};
pub(crate) use restore::{RestoreTotals, RestoredKey};
pub(crate) use simple::Simple;
pub(crate) use table::Tabular;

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
    fn escaped(self, bytes: &[u8]) -> String {
        let text = String::from_utf8_lossy(&self.show(bytes)).into_owned();
        if self == Self::Hex { text } else { text.escape_debug().to_string() }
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
                Some(tables) => write(tables.iter().map(table::Table::text).collect::<Vec<_>>().join("\n").as_bytes()),
                None => Err(no_table()),
            },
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
fn counted(count: impl Into<u64>, noun: &str) -> String {
    match count.into() {
        1 => format!("1 {noun}"),
        count => format!("{count} {noun}s"),
    }
}

fn lines(lines: impl Iterator<Item = String>) -> Vec<u8> {
    lines.flat_map(|line| (line + "\n").into_bytes()).collect()
}

fn no_table() -> Failure {
    Failure::feature("table not supported as output format; use -w simple or -w json")
}

/// Prints a line that is the same in every format.
pub(crate) fn line(text: &str) -> Result<(), Failure> {
    write(format!("{text}\n").as_bytes())
}

fn write(text: &[u8]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    out.write_all(text).and_then(|()| out.flush()).map_err(|error| Failure::answer(&error))
}

// ---- responses that need more than the server's message to be shown ----

/// What `get` prints for each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueStyle {
    Pairs,
    Values,
    Count,
}

pub(crate) struct Listing {
    pub(crate) answer: RangeResponse,
    pub(crate) style: ValueStyle,
}

/// A watch that ended because its next revision was compacted.
pub(crate) struct WatchEnded {
    pub(crate) compact_revision: i64,
}

pub(crate) struct Revoked {
    pub(crate) id: i64,
    pub(crate) answer: LeaseRevokeResponse,
}

pub(crate) struct TimeToLive {
    pub(crate) answer: LeaseTimeToLiveResponse,
    pub(crate) keys: AttachedKeys,
}

pub(crate) struct MemberAdded {
    /// The name given on the command line; the server learns it when the member starts.
    pub(crate) name: String,
    pub(crate) answer: MemberAddResponse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberChange {
    Removed,
    Updated,
    Promoted,
}

pub(crate) struct MemberChanged {
    pub(crate) id: u64,
    pub(crate) change: MemberChange,
    pub(crate) header: Option<ResponseHeader>,
    pub(crate) members: Vec<Member>,
}

pub(crate) struct EndpointStatus {
    pub(crate) endpoint: String,
    pub(crate) status: StatusResponse,
}

impl EndpointStatus {
    fn member(&self) -> u64 {
        self.status.header.as_ref().map_or(0, |header| header.member_id)
    }

    fn leads(&self) -> bool {
        self.status.leader != 0 && self.status.leader == self.member()
    }
}

pub(crate) struct EndpointHealth {
    pub(crate) endpoint: String,
    pub(crate) took: String,
    pub(crate) error: Option<String>,
}

pub(crate) struct EndpointHash {
    pub(crate) endpoint: String,
    pub(crate) hash: HashKvResponse,
}

pub(crate) struct Alarms {
    pub(crate) answer: AlarmResponse,
    pub(crate) names: BTreeMap<u64, String>,
}

impl Alarms {
    fn name_of(&self, member: u64) -> &str {
        self.names.get(&member).map_or("", String::as_str)
    }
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
fn is_reachable(member: &TopologyMember) -> bool {
    member.health != "unreachable"
}

/// A member that never started has no name.
fn has_started(member: &Member) -> bool {
    !member.name.is_empty()
}
