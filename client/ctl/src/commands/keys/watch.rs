//! `watch`: prints changes until interrupted, or until its next revision is compacted.

use std::ffi::OsString;
use std::process::{Command, Stdio};

use clap::Args;
use futures::StreamExt;
use holdfast_client::proto::etcdserverpb::ResponseHeader;
use holdfast_client::proto::mvccpb::Event;
use holdfast_client::proto::mvccpb::event::EventType;
use holdfast_client::{Error, Update};

use crate::failure::Failure;
use crate::flags::point::RevisionOrTime;
use crate::flags::values::bytes;
use crate::output::json::list;
use crate::output::keys::pairs;
use crate::output::{ByteStyle, Object, Simple, Tabular, ToJson, go, to_json};
use crate::session::Session;

pub(crate) const HELP: &str = "\
The command finds the event in ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE; the last
three are in double quotes with Go's escapes, as in etcdctl. If it fails, the watch ends with exit code 1.";

#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// A key that begins with a dash goes after `--`, before the command
    #[arg(required_unless_present = "command")]
    key: Option<OsString>,
    /// End of the range, exclusive
    range_end: Option<OsString>,
    /// All keys with the key as prefix
    #[arg(long)]
    prefix: bool,
    /// First revision to show, or the time to begin at (14:31, 2025-06-30T14:31:05Z, 5m)
    #[arg(long, default_value = "0")]
    rev: RevisionOrTime,
    /// Show the previous key-value pairs
    #[arg(long)]
    prev_kv: bool,
    /// Show periodic progress while nothing changes
    #[arg(long)]
    progress_notify: bool,
    /// Command to run after each event
    #[arg(last = true)]
    command: Vec<OsString>,
}

pub(crate) async fn watch(session: &Session, mut args: WatchArgs) -> Result<(), Failure> {
    let key = match args.key {
        Some(key) => key,
        None if args.command[0].as_encoded_bytes().starts_with(b"-") => args.command.remove(0),
        None => return Err(Failure::args("key missing; write it before `--`, and the command after it")),
    };
    if args.prefix && args.range_end.is_some() {
        return Err(Failure::args("`range_end` and `--prefix` cannot be set at the same time, choose one"));
    }
    let start_revision = args.rev.first_revision(&session.client).await?;
    let mut watch = session.client.watch(bytes(key)).start_revision(start_revision);
    if args.prefix {
        watch = watch.prefix();
    } else if let Some(end) = args.range_end {
        watch = watch.range(bytes(end));
    }
    if args.prev_kv {
        watch = watch.prev_kv();
    }
    if args.progress_notify {
        watch = watch.progress_notify();
    }
    let mut updates = watch.await?;
    while let Some(update) = updates.next().await {
        match update {
            Ok(update) => {
                session.printer.show::<Update>(&update)?;
                if let Update::Events { header, events } = update {
                    for event in events {
                        run_command(&args.command, header.revision, &event).await?;
                    }
                }
            }
            Err(Error::Compacted { compact_revision }) => {
                session.printer.show_if_json(&WatchEnded { compact_revision })?;
                return Err(Failure::interrupted(format!(
                    "watch was canceled (etcdserver: mvcc: required revision has been compacted); \
                     watch from revision {compact_revision} or later"
                )));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Err(Failure::interrupted("watch is canceled by the server"))
}

/// Does nothing without a command.
async fn run_command(words: &[OsString], revision: i64, event: &Event) -> Result<(), Failure> {
    let (Some((program, arguments)), Some(kv)) = (words.split_first(), &event.kv) else { return Ok(()) };
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).envs([
        ("ETCD_WATCH_REVISION", revision.to_string()),
        ("ETCD_WATCH_EVENT_TYPE", go::quoted(event.r#type().as_str_name().as_bytes())),
        ("ETCD_WATCH_KEY", go::quoted(&kv.key)),
        ("ETCD_WATCH_VALUE", go::quoted(&kv.value)),
    ]);
    // On a thread, because the connection must answer pings meanwhile.
    let ran = tokio::task::spawn_blocking(move || command.status()).await.unwrap_or_else(|error| Err(error.into()));
    let cause = match ran {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(Failure::error(format!("command failed: {}, at revision {}: {cause}", program.display(), kv.mod_revision)))
}

/// A watch that ended because its next revision was compacted.
struct WatchEnded {
    compact_revision: i64,
}

impl Simple for Update {
    fn simple(&self, bytes: ByteStyle) -> Vec<u8> {
        match self {
            Update::Progress { header } => format!("progress notify: {}\n", header.revision).into_bytes(),
            Update::Events { events, .. } => events.iter().flat_map(|event| event_lines(event, bytes)).collect(),
        }
    }
}

impl Tabular for Update {}

fn event_lines(event: &Event, bytes: ByteStyle) -> Vec<u8> {
    let mut out = match event.r#type() {
        EventType::Put => b"PUT\n".to_vec(),
        EventType::Delete => b"DELETE\n".to_vec(),
    };
    out.extend(pairs(&event.prev_kv, bytes));
    out.extend(pairs(&event.kv, bytes));
    out
}

to_json!(
    Event: event => Object::default()
        .unless_zero("type", event.r#type)
        .message("kv", event.kv.as_ref())
        .message("prev_kv", event.prev_kv.as_ref()),

    WatchEnded: ended => response_json(&ResponseHeader::default(), &[], ended.compact_revision, true),

    Update: update => match update {
        Update::Events { header, events } => response_json(header, events, 0, false),
        Update::Progress { header } => response_json(header, &[], 0, false),
    },
);

fn response_json(header: &ResponseHeader, events: &[Event], compact_revision: i64, canceled: bool) -> Object {
    Object::default()
        .always("Header", header.json())
        .always("Events", list(events))
        .always("CompactRevision", compact_revision)
        .always("Canceled", canceled)
        .always("Created", false)
}
