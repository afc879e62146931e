//! Startup errors. Each contains the file or flag, what is wrong, and what to do.

use std::path::PathBuf;

use holdfast_base::tls::TlsError;
use holdfast_base::types::{ClusterId, LogId, MemberId, UnsupportedLevel};
use holdfast_proto::peer::ClusterReplacement;
use holdfast_store::auth::JwtError;
use holdfast_store::mvcc::ReadError;
use holdfast_store::storage::EngineError;
use holdfast_store::wal::{WalError, WalOpenError};

use super::bootstrap::BootstrapError;
use super::bootstrap::earlier_data::EarlierData;
use super::bootstrap::predecessors::PredecessorError;
use super::data_dir::identity::IdentityError;
use crate::raft::{HistoryMismatch, RaftStopped, StaleDisk};

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    EarlierData(#[from] EarlierData),
    #[error(transparent)]
    Predecessor(#[from] PredecessorError),
    #[error("cluster replaced: by {0}")]
    Replaced(ClusterReplacement),
    #[error(
        "old wal found: {dir} has a log, but {data_dir} is empty or newly restored; mount the right --data-dir, or \
         move the log away"
    )]
    OldWal { dir: PathBuf, data_dir: PathBuf },
    #[error(
        "etcd data directory: {dir}; use another --data-dir, and copy the data with `etcdctl make-mirror` or \
         `holdfast snapshot restore`"
    )]
    EtcdDataDir { dir: PathBuf },
    #[error("data directory of a witness: {dir}; start it with --role witness, or replace the member")]
    WitnessState { dir: PathBuf },
    #[error("data directory with data: {dir}; a witness starts with an empty one, see docs/operate/zones.md#witness")]
    DataState { dir: PathBuf },
    #[error("incomplete restore: {dir}; empty it, and run `holdfast snapshot restore` again")]
    IncompleteRestore { dir: PathBuf },
    #[error("data directory locked: {dir}; stop the other process, or use another --data-dir and --wal-dir")]
    InUse { dir: PathBuf },
    #[error("bootstrap record unreadable: {path}: {source}; if this member ran before, replace it")]
    BootstrapRecord { path: PathBuf, source: std::io::Error },
    #[error("wal open failed: {dir}: {source}")]
    Log { dir: PathBuf, source: WalOpenError },
    #[error("wal missing: {dir}, but {data_dir} was used before; mount the right --wal-dir, or replace the member")]
    WalMissing { dir: PathBuf, data_dir: PathBuf },
    #[error(
        "{what}, in {dir}; replace the member, see \
         docs/runbooks/wrong-data.md#stale-directory"
    )]
    StaleDisk { dir: PathBuf, what: StaleDisk },
    #[error("wal entries lost: {dir}: {what}; replace the member")]
    EntriesLost { dir: PathBuf, what: StaleDisk },
    #[error("automatic rejoin failed: {reason}; each start tries again. Without a rejoin: {loss}")]
    RejoinFailed { reason: String, loss: Box<StartError> },
    #[error(
        "{what}: {dir}; the other members lost their data and bootstrapped a new cluster; to join it, empty this \
         directory; to keep this data, see docs/runbooks/wrong-data.md#bootstrapped-twice"
    )]
    BootstrappedTwice { dir: PathBuf, what: HistoryMismatch },
    #[error(
        "member removed from cluster: {member}, cluster {cluster}; run `holdfastctl member add NAME \
         --peer-urls=...`, then start it with an empty data directory"
    )]
    Removed { member: MemberId, cluster: ClusterId },
    #[error(
        "wal gap: state in {dir} at {applied:?}, wal starts after {purged}; mount the right directories, or replace \
         the member"
    )]
    WalGap { dir: PathBuf, purged: LogId, applied: Option<LogId> },
    #[error(
        "member name mismatch: {dir} was restored for {name}, started as {given}; use --name {name}, or the \
         directory for {given}"
    )]
    RestoredAs { dir: PathBuf, name: String, given: String },
    #[error("wal setup after restore failed: {dir}: {source}")]
    Restored { dir: PathBuf, source: WalError },
    #[error("wal repair failed: {dir}: {source}")]
    LogCorrupt { dir: PathBuf, source: WalError },
    #[error("{0}; see docs/operate/upgrades.md#restarts-and-upgrades")]
    FeatureLevel(#[from] UnsupportedLevel),
    #[error("state open failed: {dir}: {source}")]
    State { dir: PathBuf, source: EngineError },
    #[error("state open failed: {dir}: {source}")]
    Reading { dir: PathBuf, source: ReadError },
    #[error("invalid --auth-token: {0}")]
    TokenKeys(JwtError),
    #[error("--auth-token key unreadable: {path}: {source}; use a PEM file that this user can read")]
    TokenKeyFile { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Raft(#[from] RaftStopped),
    #[error("listen failed: {url}: {source}; free the port, or use an address of this machine")]
    Listen { url: String, source: std::io::Error },
    #[error("TLS: {0}")]
    Tls(#[from] TlsError),
    #[error(
        "no certificate for {url}: set --cert-file and --key-file, or for peers --peer-cert-file and \
         --peer-key-file; for trials --auto-tls and --peer-auto-tls"
    )]
    NoCertificate { url: String },
    #[error("directory unusable: {path}: {source}; check that it exists, is writable for this user, and has space")]
    Directory { path: PathBuf, source: std::io::Error },
}

impl StartError {
    /// Whether a supervisor must not repeat the start. A second member of one name would otherwise replace the first
    /// at that one's next restart.
    pub fn is_wrong_setting(&self) -> bool {
        matches!(self, Self::Bootstrap(BootstrapError::NameInUse { .. } | BootstrapError::WrongCluster { .. }))
    }
}
