//! Audit log: administrative actions and denied requests, each with user, time, remote address and result.
//!
//! One JSON object per line, naming users, roles, members and methods. Never passwords, tokens, hashes or values:
//! handlers pass a description, not the request. It has keys only where an administrator names them.
//!
//! ```text
//!   gate, handlers ---> queue ---> writer, on a blocking thread ---> file, or standard error
//! ```
//!
//! Any client can cause lines, so none of these may displace an administrative action. They fill at most half of the
//! bounded queue, and the next line counts those lost. Texts are shortened. A second file, which rotates by itself, has
//! a copy of the administrative actions. `audit_files.rs` chains the lines of each file by their hashes.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holdfast_base::env::{Disk, Halt, Output, Priority};
use holdfast_base::metrics::GrpcMetrics;
use holdfast_base::rt;
use holdfast_base::types::{MemberId, Rfc3339};
use holdfast_proto::peer::bootstrap_server;
use holdfast_proto::text::is_interpreted;
use serde_json::{Map, Value};
use tokio::sync::mpsc;
use tonic::Code;

use super::audit_files::{ADMIN_SUFFIX, AuditRetention, ChainedFiles, with_suffix};

const QUEUED_RECORDS_MAX: usize = 8192;
/// Lines per write.
const BATCH_LINES_MAX: usize = 256;
/// Of a name that a client has chosen.
const NAME_BYTES_MAX: usize = 256;
/// Of any text in a line.
const TEXT_BYTES_MAX: usize = 1024;
/// Between two checks for expired files, while no line is written.
const RETENTION_INTERVAL: Duration = Duration::from_secs(60);

/// Where the audit log goes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AuditSettings {
    #[default]
    Off,
    Stderr,
    /// The retention also applies to `<path>.admin`.
    File {
        path: PathBuf,
        retention: AuditRetention,
    },
}

/// Decides whether a record is protected from floods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditKind {
    /// A call that needs the role root, by a caller that has it. Successful or not.
    AdminAction,
    /// What any client can cause: a login, a denied request, a user's query about itself.
    Access,
}

#[derive(Clone, Debug)]
pub struct AuditRecord {
    pub kind: AuditKind,
    pub request: u64,
    pub remote: Option<SocketAddr>,
    /// The member that has passed the call on, and has reported `remote`.
    pub via: Option<MemberId>,
    /// Empty if anonymous.
    pub user: String,
    pub service: &'static str,
    pub method: &'static str,
    /// The object of the action, as described by the handler.
    pub resource: String,
    pub code: Code,
    pub reason: String,
    pub revision: i64,
    pub auth_revision: u64,
}

/// Handle to the writer. Cheap to clone.
#[derive(Clone, Default)]
pub struct AuditLog {
    queue: Option<Arc<AuditQueue>>,
}

struct AuditQueue {
    lines: mpsc::Sender<QueuedLine>,
    member: String,
    lost: Arc<LostLines>,
}

struct QueuedLine {
    kind: AuditKind,
    text: String,
    /// The number that it reports, which counts again if this line is lost too.
    lost_before: u64,
}

struct LostLines {
    /// Dropped or not written, and in no queued line's number.
    unreported: AtomicU64,
    metrics: GrpcMetrics,
}

impl LostLines {
    /// `reported` is the number that the lost lines would have reported.
    fn add(&self, lines: u64, reported: u64) {
        self.unreported.fetch_add(lines + reported, Ordering::AcqRel);
        self.metrics.audit_lines_lost.inc_by(lines);
    }
}

impl AuditLog {
    pub fn start(
        settings: &AuditSettings,
        member: String,
        disk: &Arc<dyn Disk>,
        halt: &Halt,
        metrics: GrpcMetrics,
    ) -> Self {
        if *settings == AuditSettings::Off {
            return Self::default();
        }
        let (lines, waiting) = mpsc::channel(QUEUED_RECORDS_MAX);
        let lost = Arc::new(LostLines { unreported: AtomicU64::new(0), metrics });
        // The task ends when all services are dropped.
        halt.supervise_job("audit-log", run_writer(settings.clone(), Arc::clone(disk), waiting, Arc::clone(&lost)));
        Self { queue: Some(Arc::new(AuditQueue { lines, member, lost })) }
    }

    pub fn is_enabled(&self) -> bool {
        self.queue.is_some()
    }

    pub fn record(&self, record: AuditRecord) {
        let Some(queue) = &self.queue else { return };
        let has_space = record.kind == AuditKind::AdminAction || queue.lines.capacity() > QUEUED_RECORDS_MAX / 2;
        if !has_space {
            return queue.lost.add(1, 0);
        }
        let lost_before = queue.lost.unreported.swap(0, Ordering::AcqRel);
        let (kind, text) = (record.kind, format_record(record, &queue.member, lost_before));
        if queue.lines.try_send(QueuedLine { kind, text, lost_before }).is_err() {
            queue.lost.add(1, lost_before);
        }
    }
}

/// Writes the line of `init`, which precedes the member's services and their [`AuditLog`]. Blocks.
pub fn audit_init(
    settings: &AuditSettings,
    disk: &Arc<dyn Disk>,
    member: MemberId,
    remote: Option<SocketAddr>,
    about: String,
) {
    if *settings == AuditSettings::Off {
        return;
    }
    let record = AuditRecord {
        kind: AuditKind::AdminAction,
        request: 0,
        remote,
        via: None,
        user: String::new(),
        service: bootstrap_server::SERVICE_NAME,
        method: "Init",
        resource: about,
        code: Code::Ok,
        reason: String::new(),
        revision: 0,
        auth_revision: 0,
    };
    let (mut sink, line) = (AuditSink::new(settings, disk), format_record(record, &member.to_string(), 0));
    if let Err(error) = sink.append(&line).and(sink.copy_admin_actions(&line)) {
        log_write_error(&error);
    }
}

fn log_write_error(error: &std::io::Error) {
    tracing::error!(%error, doc = "docs/operate/users.md", "audit log write failed");
}

/// Shortens a name for a description, so that it cannot displace the rest.
pub fn shorten(name: &str) -> Cow<'_, str> {
    shorten_to(name, NAME_BYTES_MAX)
}

/// As `etcdctl role get` prints the keys of a permission.
pub fn describe_keys(key: &[u8], range_end: &[u8]) -> String {
    let text = |bytes: &[u8]| shorten(&bytes.escape_ascii().to_string()).into_owned();
    match range_end {
        [] => format!("key {}", text(key)),
        [0] => format!("keys [{}, <open ended>", text(key)),
        end => format!("keys [{}, {})", text(key), text(end)),
    }
}

fn shorten_to(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return text.into();
    }
    let start = (0..=bytes_max).rev().find_map(|end| text.get(..end)).unwrap_or_default();
    format!("{start}... ({} bytes)", text.len()).into()
}

fn format_record(record: AuditRecord, member: &str, lost: u64) -> String {
    let outcome = match record.code {
        Code::Ok => "ok",
        // A change may have been proposed before.
        Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable => "unknown",
        _ => "rejected",
    };
    let mut line = Map::new();
    let mut add = |name: &str, value: Value| line.insert(name.to_owned(), value);
    add("ts", Rfc3339 { unix_ms: rt::wall_unix_ms() }.to_string().into());
    add("member", member.into());
    add("request_id", record.request.into());
    add("remote", record.remote.map_or(Value::Null, |remote| remote.to_string().into()));
    if let Some(via) = record.via {
        add("via_member", via.to_string().into());
    }
    add("user", shorten(&record.user).into());
    add("method", format!("{}/{}", record.service, record.method).into());
    add("about", shorten_to(&record.resource, TEXT_BYTES_MAX).into());
    add("outcome", outcome.into());
    add("code", format!("{:?}", record.code).into());
    add("reason", shorten_to(&record.reason, TEXT_BYTES_MAX).into());
    add("revision", record.revision.into());
    add("auth_revision", record.auth_revision.into());
    if lost > 0 {
        add("lines_lost_before", lost.into());
    }
    escape_for_terminals(&Value::Object(line).to_string()) + "\n"
}

/// JSON escapes only the first 32 control characters. These occur only inside strings, so the value stays the same.
fn escape_for_terminals(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for letter in json.chars() {
        if is_interpreted(letter) {
            escaped.push_str(&format!("\\u{:04x}", u32::from(letter)));
        } else {
            escaped.push(letter);
        }
    }
    escaped
}

enum AuditSink {
    Stderr(Output),
    Files { all: Box<ChainedFiles>, admin: Box<ChainedFiles> },
}

impl AuditSink {
    fn new(settings: &AuditSettings, disk: &Arc<dyn Disk>) -> Self {
        match settings {
            AuditSettings::Off | AuditSettings::Stderr => AuditSink::Stderr(Output::stderr()),
            AuditSettings::File { path, retention } => {
                let file = |path| Box::new(ChainedFiles::new(Arc::clone(disk), path, *retention));
                AuditSink::Files { all: file(path.clone()), admin: file(with_suffix(path, ADMIN_SUFFIX)) }
            }
        }
    }

    fn append(&mut self, text: &str) -> std::io::Result<()> {
        match self {
            AuditSink::Stderr(output) => {
                text.split_inclusive('\n').for_each(|line| output.push(line.as_bytes(), Priority::High));
                Ok(())
            }
            AuditSink::Files { all, .. } => all.append(text, rt::wall_unix_ms()),
        }
    }

    fn reopen(&mut self) -> std::io::Result<()> {
        match self {
            AuditSink::Files { all, admin } => all.reopen().and(admin.reopen()),
            AuditSink::Stderr(_) => Ok(()),
        }
    }

    fn copy_admin_actions(&mut self, text: &str) -> std::io::Result<()> {
        match self {
            AuditSink::Files { admin, .. } => admin.append(text, rt::wall_unix_ms()),
            AuditSink::Stderr(_) => Ok(()),
        }
    }
}

/// Writes until all senders are dropped.
async fn run_writer(
    settings: AuditSettings,
    disk: Arc<dyn Disk>,
    mut waiting: mpsc::Receiver<QueuedLine>,
    lost: Arc<LostLines>,
) {
    let mut sink = AuditSink::new(&settings, &disk);
    let mut lines = Vec::new();
    let mut reported = None;
    let mut reloads = rt::ReloadRequests::from_now();
    loop {
        // After a timeout there are no lines, and the files only expire.
        let receiving = rt::timeout(RETENTION_INTERVAL, waiting.recv_many(&mut lines, BATCH_LINES_MAX));
        let must_reopen = tokio::select! {
            biased;
            () = reloads.next() => true,
            received = receiving => match received {
                Ok(0) => return,
                Ok(_) | Err(_) => false,
            },
        };
        let count = lines.len() as u64;
        let lost_before: u64 = lines.iter().map(|line| line.lost_before).sum();
        let actions = lines.iter().filter(|line| line.kind == AuditKind::AdminAction);
        let actions: String = actions.map(|line| line.text.as_str()).collect();
        let text: String = lines.drain(..).map(|line| line.text).collect();
        let result = rt::spawn_blocking(move || {
            let reopened = if must_reopen { sink.reopen() } else { Ok(()) };
            let (written, copied) = (reopened.and(sink.append(&text)), sink.copy_admin_actions(&actions));
            (sink, written, copied)
        })
        .await;
        let (written, copied);
        (sink, written, copied) =
            result.unwrap_or_else(|panicked| (AuditSink::new(&settings, &disk), Err(panicked), Ok(())));
        if written.is_err() {
            lost.add(count, lost_before);
        }
        let Err(error) = written.and(copied) else {
            reported = None;
            continue;
        };
        // Log each error once: a full disk stays full for a while.
        let reason = Some(error.to_string());
        if reported != reason {
            log_write_error(&error);
            reported = reason;
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::env::{FaultyDisk, read_file_if_exists};
    use holdfast_base::metrics::{Metrics, NodeLabels};

    use super::*;

    fn record(kind: AuditKind) -> AuditRecord {
        AuditRecord {
            kind,
            request: 7,
            remote: None,
            via: None,
            user: "ann\"\n\u{9b}\u{202e}".to_owned(),
            service: "etcdserverpb.Auth",
            method: "UserAdd",
            resource: "user bob".to_owned(),
            code: Code::PermissionDenied,
            reason: "etcdserver: permission denied".to_owned(),
            revision: 3,
            auth_revision: 4,
        }
    }

    #[test]
    fn record_is_one_json_line() {
        let line = format_record(record(AuditKind::AdminAction), "n1", 0);
        assert_eq!(line.matches('\n').count(), 1, "a name cannot forge a line");
        assert!(line.is_ascii(), "{line}");
        let read: Value = serde_json::from_str(&line).unwrap();
        assert_eq!((&read["user"], &read["outcome"]), (&"ann\"\n\u{9b}\u{202e}".into(), &"rejected".into()));
        assert_eq!((&read["method"], &read["request_id"]), (&"etcdserverpb.Auth/UserAdd".into(), &7.into()));
        assert!(read.get("lines_lost_before").is_none());
    }

    fn lost_lines() -> Arc<LostLines> {
        let metrics = Metrics::new(&NodeLabels::default()).grpc;
        Arc::new(LostLines { unreported: AtomicU64::new(0), metrics })
    }

    #[tokio::test]
    async fn all_lines_lost_on_a_full_disk_are_reported() {
        let (lines, waiting) = mpsc::channel(QUEUED_RECORDS_MAX);
        let (disk, lost) = (Arc::new(FaultyDisk::new(1)), lost_lines());
        let path = PathBuf::from("/audit");
        disk.set_capacity_bytes(0);
        let settings = AuditSettings::File { path: path.clone(), retention: AuditRetention::default() };
        rt::spawn(run_writer(settings, Arc::clone(&disk) as Arc<dyn Disk>, waiting, Arc::clone(&lost)));
        let queue = AuditQueue { lines, member: "n1".to_owned(), lost: Arc::clone(&lost) };
        let audit = AuditLog { queue: Some(Arc::new(queue)) };
        for count in 1..=20 {
            audit.record(record(AuditKind::AdminAction));
            while lost.metrics.audit_lines_lost.get() < count {
                rt::sleep(std::time::Duration::from_millis(1)).await;
            }
        }
        disk.clear_faults();
        audit.record(record(AuditKind::AdminAction));
        let read = || read_file_if_exists(&*disk, &path, 1 << 20).unwrap().filter(|bytes| !bytes.is_empty());
        let written = loop {
            match read() {
                Some(written) => break written,
                None => rt::sleep(std::time::Duration::from_millis(1)).await,
            }
        };
        let line: Value = serde_json::from_slice(&written).unwrap();
        assert_eq!(line["lines_lost_before"], 20);
    }

    #[test]
    fn denials_leave_queue_space_for_admin_actions() {
        let (lines, mut waiting) = mpsc::channel(QUEUED_RECORDS_MAX);
        let queue = AuditQueue { lines, member: "n1".to_owned(), lost: lost_lines() };
        let audit = AuditLog { queue: Some(Arc::new(queue)) };
        for _ in 0..QUEUED_RECORDS_MAX {
            audit.record(record(AuditKind::Access));
        }
        audit.record(record(AuditKind::AdminAction));
        let mut last = String::new();
        let mut count = 0;
        while let Ok(line) = waiting.try_recv() {
            (last, count) = (line.text, count + 1);
        }
        assert_eq!(count, QUEUED_RECORDS_MAX / 2 + 1);
        let read: Value = serde_json::from_str(&last).unwrap();
        assert_eq!(read["lines_lost_before"], QUEUED_RECORDS_MAX / 2);
    }
}
