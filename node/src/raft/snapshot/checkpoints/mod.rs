//! Checkpoints of the state, which are this member's Raft snapshots.
//!
//! Entries are applied while a checkpoint is made. The engine copies the state as of one batch, and each batch has its
//! applied index, so the position of a checkpoint is read from its own rows.
//!
//! `log_retention.rs` purges the entries that a checkpoint covers, by the rules in `purge_plan.rs`.

mod log_retention;
mod purge_plan;
mod renewal;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use self::log_retention::RetentionState;
pub use self::purge_plan::LogSizeLimits;
use holdfast_base::env::{Disk, sometimes};
use holdfast_base::rt;
use holdfast_base::rt::watch::WatchSender as _;
use holdfast_base::types::LogId;
use holdfast_store::state;
use holdfast_store::storage::{Engine, PendingInstall, Store, View, is_no_space};
use holdfast_store::wal::Wal;

use super::file_digests::FileDigests;
use super::receivers::Receivers;
use super::{RateLimit, SnapshotFiles};
use crate::apply::Applier;
use crate::raft::log::snapshot_fallback::SnapshotFallback;
use crate::raft::transport::peers::PeerPool;
use crate::raft::types::{SnapshotMeta, StoredMembership, TypeConfig};
use crate::raft::{ReplicaDeps, convert};

/// Delay before retrying a checkpoint or an install on a full disk.
const SPACE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The same while the state is damaged.
const REPAIR_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long each step of an install waits for space. Meanwhile openraft answers no vote, and queues every request.
const INSTALL_WAIT_MAX: Duration = Duration::from_secs(15);

pub type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotFiles>;

/// Cheap to clone; clones share the checkpoints.
#[derive(Clone)]
pub struct Checkpoints {
    inner: Arc<Inner>,
}

impl std::fmt::Debug for Checkpoints {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Checkpoints").finish_non_exhaustive()
    }
}

struct Inner {
    store: Arc<Store>,
    disk: Arc<dyn Disk>,
    log: Arc<Wal>,
    peers: PeerPool,
    snapshot_fallback: SnapshotFallback,
    /// Entries that are kept behind a snapshot.
    catch_up_entries: u64,
    log_size: LogSizeLimits,
    retention: RetentionState,
    receivers: Receivers,
    rate_limit: RateLimit,
    /// Each further reference keeps the log: see [`Checkpoints::keep_log`].
    log_keepers: Arc<()>,
    /// Locked while a checkpoint is made or a snapshot installed, so that the newest checkpoint never goes back.
    changing: Mutex<FileDigests>,
    list: Mutex<List>,
    /// A verification for a peer goes on after its call has ended, and must not pile up.
    verifying: Arc<tokio::sync::Mutex<()>>,
    /// See [`Checkpoints::make`].
    is_started: AtomicBool,
}

/// Checkpoints on disk.
#[derive(Default)]
struct List {
    newest: Option<Snapshot>,
    /// The newest has files that the state has replaced: damaged ones, or those before a defragmentation.
    is_outdated: bool,
    /// Checkpoints made, for unique names.
    count: u64,
    /// Replaced, but perhaps still being sent.
    retired: Vec<Snapshot>,
}

impl List {
    /// The newest, unless it must be made again.
    fn reusable(&self) -> Option<Snapshot> {
        self.newest.clone().filter(|_| !self.is_outdated)
    }
}

/// The last applied entry, and the membership as of then.
pub fn position(view: &dyn View) -> io::Result<(Option<LogId>, StoredMembership)> {
    let applied = state::applied(view).map_err(io::Error::other)?;
    let membership = match state::membership(view).map_err(io::Error::other)? {
        Some((log_id, membership)) => {
            StoredMembership::new(Some(convert::raft_log_id(log_id)), convert::membership_from_wire(membership)?)
        }
        None => StoredMembership::default(),
    };
    Ok((applied, membership))
}

fn check_covers(view: &dyn View, index: u64) -> io::Result<()> {
    match position(view)?.0.unwrap_or_default() {
        applied if applied.index >= index => Ok(()),
        applied => Err(io::Error::other(format!("state too old: {applied} applied, entry {index} wanted"))),
    }
}

/// Repeats `attempt` on a blocking thread while the disk is full, for up to `wait_max`. `report` gets the first error.
async fn retry_on_full_disk<T: Send + 'static>(
    wait_max: Duration,
    attempt: impl Fn() -> io::Result<T> + Send + Sync + 'static,
    report: impl Fn(&io::Error),
) -> io::Result<T> {
    let (attempt, mut waited) = (Arc::new(attempt), Duration::ZERO);
    loop {
        let attempt = Arc::clone(&attempt);
        match rt::spawn_blocking(move || attempt()).await? {
            Err(error) if is_no_space(&error) && waited < wait_max => {
                if waited.is_zero() {
                    report(&error);
                }
                rt::sleep(SPACE_RETRY_INTERVAL).await;
                waited += SPACE_RETRY_INTERVAL;
            }
            result => return result,
        }
    }
}

impl Checkpoints {
    pub fn new(deps: &ReplicaDeps, snapshot_fallback: SnapshotFallback) -> Self {
        let inner = Inner {
            store: Arc::clone(&deps.applier.store),
            disk: Arc::clone(&deps.disk),
            log: Arc::clone(&deps.log),
            peers: deps.peers.clone(),
            snapshot_fallback,
            catch_up_entries: deps.timing.catch_up_entries,
            log_size: deps.timing.log_size,
            retention: RetentionState::default(),
            receivers: Receivers::default(),
            rate_limit: RateLimit::new(deps.timing.snapshot_bytes_per_s_max),
            log_keepers: Arc::default(),
            changing: Mutex::default(),
            list: Mutex::default(),
            verifying: Arc::default(),
            is_started: AtomicBool::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// The members that receive one of these checkpoints.
    pub fn receivers(&self) -> Receivers {
        self.inner.receivers.clone()
    }

    pub fn rate_limit(&self) -> RateLimit {
        self.inner.rate_limit.clone()
    }

    pub fn store(&self) -> &Arc<Store> {
        &self.inner.store
    }

    /// Postpones checkpoints and purges until the result is dropped. The limits are those for snapshot receivers.
    #[must_use]
    pub fn keep_log(&self) -> impl Send + use<> {
        Arc::clone(&self.inner.log_keepers)
    }

    pub fn newest(&self) -> Option<Snapshot> {
        self.inner.list.lock().newest.clone()
    }

    /// Replaces the newest checkpoint if a transfer has found it damaged. It stays while no other can be made.
    pub async fn renew_if_damaged(&self) {
        let Some(name) = self.newest().and_then(|newest| newest.snapshot.damaged_file.get().cloned()) else { return };
        let inner = Arc::clone(&self.inner);
        if let Err(error) = rt::spawn_blocking(move || inner.renew_damaged(&name)).await.and_then(|renewed| renewed) {
            tracing::debug!(%error, "checkpoint renewal failed");
        }
    }

    /// False if there is little space, or if the log must not be purged yet.
    pub fn may_make(&self) -> bool {
        self.inner.store.check_space_to_flush().is_ok() && !self.inner.postpones_checkpoint()
    }

    /// Call once openraft has started.
    pub fn set_started(&self) {
        self.inner.is_started.store(true, Ordering::SeqCst);
    }

    pub fn is_started(&self) -> bool {
        self.inner.is_started.load(Ordering::SeqCst)
    }

    /// Makes a checkpoint, retrying while the disk is full or the state is being repaired.
    pub async fn make(&self) -> io::Result<Snapshot> {
        self.make_within(Duration::MAX).await
    }

    /// Like [`Self::make`], as the last step of an install. Fails if the disk stays full.
    pub async fn make_after_install(&self) -> io::Result<Snapshot> {
        self.make_within(INSTALL_WAIT_MAX).await
    }

    async fn make_within(&self, space_wait_max: Duration) -> io::Result<Snapshot> {
        let report = |error: &io::Error| {
            tracing::warn!(%error, doc = "docs/runbooks/disk-full.md", "disk full, checkpoint waiting");
        };
        loop {
            let inner = Arc::clone(&self.inner);
            match retry_on_full_disk(space_wait_max, move || inner.make(), report).await {
                // The repair begins after openraft has started, which may need a checkpoint.
                Err(error) if !is_no_space(&error) && self.inner.store.damage().is_some() && self.is_started() => {
                    rt::sleep(REPAIR_RETRY_INTERVAL).await;
                }
                made => return made,
            }
        }
    }

    /// Replaces the state by a snapshot from the leader. False if a repair has brought a newer state. Fails if the disk
    /// stays full, and leaves the files to the next start.
    pub async fn install(&self, snapshot: Snapshot, applier: Arc<Applier>) -> io::Result<bool> {
        let (index, dir) = (snapshot.meta.last_log_id.map(|id| id.index), &snapshot.snapshot.dir);
        tracing::info!(event = "repair", index, dir = %dir.display(), "snapshot install started");
        let (inner, pending) = (Arc::clone(&self.inner), self.inner.store.begin_install(dir));
        let report = |error: &io::Error| {
            sometimes!(InstallWaitedForSpace);
            let doc = "docs/runbooks/disk-full.md";
            tracing::error!(event = "disk", %error, doc, "disk full, snapshot install waiting");
        };
        retry_on_full_disk(INSTALL_WAIT_MAX, move || inner.install(&snapshot, &pending, &applier), report).await
    }

    /// A checkpoint of a whole state that covers `index`, for a member with a damaged one. All data is read and
    /// verified first: a checkpoint shares its files with the state, and damage must not spread.
    pub async fn whole(&self, index: u64) -> io::Result<(Snapshot, Vec<Bytes>)> {
        let inner = Arc::clone(&self.inner);
        let verifying = Arc::clone(&inner.verifying).lock_owned().await;
        let check = move || {
            let _verifying = verifying;
            if inner.peers.is_witness() {
                return Err(io::Error::other("a witness has no data"));
            }
            check_covers(inner.store.engine().view().as_ref(), index)?;
            inner.store.engine().verify().map_err(io::Error::other)?;
            match inner.store.damage() {
                Some(detail) => Err(io::Error::new(io::ErrorKind::InvalidData, detail)),
                None => Ok(()),
            }
        };
        rt::spawn_blocking(check).await??;
        // Always a new one: the newest may have damaged files that the state no longer has.
        let inner = Arc::clone(&self.inner);
        let snapshot = rt::spawn_blocking(move || inner.make_again()).await??;
        let files = snapshot.snapshot.clone();
        let digests = rt::spawn_blocking(move || files.digest_all()).await??;
        Ok((snapshot, digests))
    }

    /// A snapshot of the current state without its keys, for the witness `member`. It must cover `index`.
    pub async fn for_witness(&self, member: u64, index: u64) -> io::Result<(Snapshot, Vec<Bytes>)> {
        let inner = Arc::clone(&self.inner);
        rt::spawn_blocking(move || inner.make_for_witness(member, index)).await?
    }

    /// Replaces a damaged state by a whole one, while no entry is applied. Fails if that is older than what this member
    /// has applied.
    pub async fn replace_damaged(&self, files: SnapshotFiles, applier: Arc<Applier>) -> io::Result<()> {
        let inner = Arc::clone(&self.inner);
        rt::spawn_blocking(move || inner.replace_damaged(&files, &applier)).await?
    }

    /// Removes checkpoints of earlier runs. openraft requests new ones.
    pub fn remove_old(&self) -> io::Result<()> {
        let store = &self.inner.store;
        for name in store.list_checkpoints().map_err(io::Error::other)? {
            store.remove_checkpoint(&name).map_err(io::Error::other)?;
        }
        Ok(())
    }
}

impl Inner {
    fn make_for_witness(&self, member: u64, index: u64) -> io::Result<(Snapshot, Vec<Bytes>)> {
        if let Some(detail) = self.store.damage() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, detail));
        }
        let rows = state::witness_rows(self.store.engine().view().as_ref()).map_err(io::Error::other)?;
        let (dir, copy) =
            self.store.checkpoint_of_rows(&format!("witness-{member:x}"), rows).map_err(io::Error::other)?;
        check_covers(&copy.meta, index)?;
        let (applied, last_membership) = position(&copy.meta)?;
        let meta = SnapshotMeta { last_log_id: applied.map(convert::raft_log_id), last_membership };
        let files =
            SnapshotFiles { is_for_witness: true, ..SnapshotFiles::new(Arc::clone(&self.disk), dir, copy.files) };
        let digests = files.digest_all()?;
        Ok((Snapshot { meta, snapshot: files }, digests))
    }

    fn make(&self) -> io::Result<Snapshot> {
        let digests = self.changing.lock();
        self.retention.is_postponed.store(false, Ordering::SeqCst);
        let (live, _) = position(self.store.engine().view().as_ref())?;
        let newest = self.list.lock().reusable();
        if let Some(newest) = newest.filter(|newest| newest.meta.last_log_id == live.map(convert::raft_log_id)) {
            return Ok(newest);
        }
        self.replace_newest(&digests)
    }

    fn replace_newest(&self, digests: &MutexGuard<'_, FileDigests>) -> io::Result<Snapshot> {
        let store = &self.store;
        let copy = store.copy_state().map_err(io::Error::other)?;
        let (applied, last_membership) = position(copy.meta())?;
        let LogId { term, index } = applied.unwrap_or_default();
        let name = format!("{:06}-{term:020}-{index:020}", self.list.lock().count);
        let files = copy.publish(&name).map_err(io::Error::other)?;
        digests.retain(&files);
        let dir = store.checkpoint_dir(&name).map_err(io::Error::other)?;
        let (known, is_for_witness) = (FileDigests::clone(digests), self.peers.is_witness());
        let files = SnapshotFiles { known, is_for_witness, ..SnapshotFiles::new(Arc::clone(&self.disk), dir, files) };
        *files.unverified_in.lock() = Some(Arc::clone(store));
        let meta = SnapshotMeta { last_log_id: applied.map(convert::raft_log_id), last_membership };
        let snapshot = Snapshot { meta, snapshot: files };
        let mut list = self.list.lock();
        let replaced = list.newest.replace(snapshot.clone());
        list.retired.extend(replaced.filter(|replaced| !replaced.snapshot.is_released()));
        (list.is_outdated, list.count) = (false, list.count + 1);
        drop(list);
        if let Some(applied) = applied {
            self.log.set_covered(applied);
        }
        self.remove_retired();
        Ok(snapshot)
    }

    /// Makes a checkpoint even if the newest has the state's position.
    fn make_again(&self) -> io::Result<Snapshot> {
        let digests = self.changing.lock();
        self.list.lock().is_outdated = true;
        self.replace_newest(&digests)
    }

    /// Records damage of the state if it shares the damaged file.
    fn renew_damaged(&self, name: &str) -> io::Result<()> {
        if self.store.damage().is_some() {
            return Ok(());
        }
        let snapshot = self.make_again()?.snapshot;
        let shared = snapshot.files.iter().find(|file| file.is_shared && file.name == name);
        if let Some(Err(error)) = shared.map(|file| snapshot.verify(file)) {
            self.store.record_damage(&format!("{name}: {error}"));
            snapshot.damaged_file.get_or_init(|| name.to_owned());
        }
        Ok(())
    }

    /// Removes replaced checkpoints that are no longer sent.
    fn remove_retired(&self) {
        let mut list = self.list.lock();
        let (busy, idle): (Vec<_>, Vec<_>) =
            std::mem::take(&mut list.retired).into_iter().partition(|snapshot| snapshot.snapshot.is_in_use());
        list.retired = busy;
        drop(list);
        let names = idle.iter().filter_map(|snapshot| snapshot.snapshot.dir.file_name()?.to_str());
        self.store.discard_checkpoints(names);
    }

    fn install(&self, snapshot: &Snapshot, pending: &PendingInstall, applier: &Applier) -> io::Result<bool> {
        let mut digests = self.changing.lock();
        let _state_lock = applier.state_lock.lock();
        let (index, received) = (snapshot.meta.last_log_id.map(|id| id.index), &snapshot.snapshot);
        // Under the locks, because a repair may have held them.
        if index.is_some_and(|index| index < applier.applied.borrow_watched().index) {
            tracing::info!(index, reason = "state is newer", "snapshot install skipped");
            self.store.abandon_install(pending);
            return Ok(false);
        }
        let installed = FileDigests::of_installed(&received.files, received.digest_all()?);
        self.store.set_unconfirmed(true)?;
        self.store.try_install(pending, |_| Ok(())).map_err(io::Error::other)?;
        sometimes!(SnapshotInstalled);
        *digests = installed;
        self.list.lock().is_outdated = true;
        applier.reload_derived_state()?;
        Ok(true)
    }

    fn replace_damaged(&self, whole: &SnapshotFiles, applier: &Applier) -> io::Result<()> {
        let mut digests = self.changing.lock();
        let _state_lock = applier.state_lock.lock();
        let before = *applier.applied.borrow_watched();
        let check = |engine: &dyn Engine| {
            engine.verify()?;
            match state::applied(engine.view().as_ref())? {
                Some(applied) if applied.index >= before.index => Ok(()),
                applied => Err(io::Error::other(format!("state too old: {applied:?}, {before} applied")).into()),
            }
        };
        self.store.install_checked(&whole.dir, check).map_err(io::Error::other)?;
        // Files of the old state may have the same names.
        *digests = FileDigests::default();
        self.list.lock().is_outdated = true;
        applier.reload_derived_state()
    }
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use holdfast_base::env::{FaultyDisk, OpenMode};
    use holdfast_base::types::{ClusterId, FeatureLevel, MemberId};
    use holdfast_store::storage::{
        Batch, Checkpoint, Column, Engine, EngineError, EngineFactory, MemoryEngineFactory, ReclaimOptions,
        RewriteStatus, Usage,
    };
    use holdfast_store::wal::{WalIdentity, WalOptions};

    use super::*;
    use crate::apply::CorruptEntries;

    fn apply(engine: &dyn Engine, index: u64) {
        let mut batch = Batch::default();
        let row: Vec<u8> = [1, index].into_iter().flat_map(u64::to_le_bytes).collect();
        batch.put(Column::Meta, "applied", row);
        batch.put(Column::Current, "newest", index.to_string());
        engine.write(batch).unwrap();
    }

    fn applied(engine: &dyn Engine) -> u64 {
        position(engine.view().as_ref()).unwrap().0.unwrap().index
    }

    /// Applies an entry before and after each copy, as if entries were committed while a checkpoint is made.
    #[derive(Debug)]
    struct BusyEngine(Arc<dyn Engine>);

    impl BusyEngine {
        fn apply_next(&self) {
            apply(self.0.as_ref(), applied(self.0.as_ref()) + 1);
        }
    }

    impl Engine for BusyEngine {
        fn view(&self) -> Box<dyn View + '_> {
            self.0.view()
        }

        fn write(&self, batch: Batch) -> Result<(), EngineError> {
            self.0.write(batch)
        }

        fn flush(&self) -> Result<(), EngineError> {
            self.0.flush()
        }

        fn checkpoint(&self, dir: &Path) -> Result<Checkpoint, EngineError> {
            self.apply_next();
            let made = self.0.checkpoint(dir);
            self.apply_next();
            made
        }

        fn usage(&self) -> Result<Usage, EngineError> {
            self.0.usage()
        }

        fn unflushed_deletions(&self) -> Result<u64, EngineError> {
            self.0.unflushed_deletions()
        }

        fn reclaim_space(&self, options: ReclaimOptions) -> Result<RewriteStatus, EngineError> {
            self.0.reclaim_space(options)
        }

        fn defragment(&self) -> Result<(), EngineError> {
            self.0.defragment()
        }

        fn verify(&self) -> Result<(), EngineError> {
            self.0.verify()
        }
    }

    #[derive(Debug)]
    struct BusyEngineFactory(MemoryEngineFactory);

    impl EngineFactory for BusyEngineFactory {
        fn open(&self, dir: &Path) -> Result<Arc<dyn Engine>, EngineError> {
            Ok(Arc::new(BusyEngine(self.0.open(dir)?)))
        }

        fn verify_files(&self, dir: &Path) -> Result<(), EngineError> {
            self.0.verify_files(dir)
        }
    }

    /// With entry 10 applied.
    pub(crate) fn checkpoints(factory: impl Fn(MemoryEngineFactory) -> Arc<dyn EngineFactory>) -> Inner {
        let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1));
        let factory = factory(MemoryEngineFactory::new(Arc::clone(&disk)));
        let store =
            Arc::new(Store::open(factory, Arc::clone(&disk), Path::new("/data"), FeatureLevel::SUPPORTED).unwrap());
        apply(store.engine().as_ref(), 10);
        let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        let log = Wal::open(Arc::clone(&disk), Path::new("/wal"), WalOptions::default(), identity).unwrap().0;
        Inner {
            log_keepers: Arc::default(),
            store,
            disk,
            log: Arc::new(log),
            peers: PeerPool::in_memory(),
            snapshot_fallback: SnapshotFallback::new(rt::watch::channel(LogId::default()).1, CorruptEntries::default()),
            catch_up_entries: 5,
            log_size: LogSizeLimits::default(),
            retention: RetentionState::default(),
            receivers: Receivers::default(),
            rate_limit: RateLimit::default(),
            changing: Mutex::default(),
            list: Mutex::default(),
            verifying: Arc::default(),
            is_started: AtomicBool::default(),
        }
    }

    #[test]
    fn position_is_that_of_the_copied_state() {
        let checkpoints = checkpoints(|memory| Arc::new(BusyEngineFactory(memory)));
        let made = checkpoints.make().unwrap();
        assert_eq!(made.meta.last_log_id.unwrap().index, 11);
        assert_eq!(applied(checkpoints.store.engine().as_ref()), 12);
        let name = made.snapshot.dir.file_name().unwrap().to_str().unwrap();
        assert!(name.ends_with("-00000000000000000011"), "{name}");
        assert_eq!(applied(checkpoints.store.open_checkpoint(name).unwrap().as_ref()), 11);
        // The log may be purged up to here.
        assert_eq!(checkpoints.log.covered(), made.meta.last_log_id.map(|id| convert::log_id(&id)));
    }

    #[test]
    fn checkpoint_that_was_damaged_before_its_digests_is_replaced() {
        let checkpoints = checkpoints(|memory| Arc::new(memory));
        let damaged = checkpoints.make().unwrap().snapshot;
        let file = checkpoints.disk.open(&damaged.dir.join(&damaged.files[0].name), OpenMode::ReadWrite).unwrap();
        file.write_all_at(b"junk", damaged.files[0].length / 2).unwrap();
        damaged.verify_checksums();
        checkpoints.renew_damaged(damaged.damaged_file.get().unwrap()).unwrap();
        let renewed = checkpoints.list.lock().newest.clone().unwrap().snapshot;
        renewed.verify_checksums();
        assert!(renewed.check_whole().is_ok() && damaged.check_whole().is_err());
    }

    #[test]
    fn checkpoint_is_replaced_only_by_a_newer_one_and_kept_while_sent() {
        let checkpoints = checkpoints(|memory| Arc::new(memory));
        let dirs = || checkpoints.store.list_checkpoints().unwrap().len();
        let first = checkpoints.make().unwrap();
        let again = checkpoints.make().unwrap();
        assert_eq!((&again.snapshot.dir, dirs()), (&first.snapshot.dir, 1));
        drop(again);

        apply(checkpoints.store.engine().as_ref(), 20);
        let second: PathBuf = checkpoints.make().unwrap().snapshot.dir;
        assert_ne!(second, first.snapshot.dir);
        assert_eq!(dirs(), 2, "the first is still being sent");
        drop(first);
        apply(checkpoints.store.engine().as_ref(), 30);
        checkpoints.make().unwrap();
        assert_eq!(dirs(), 1);
    }

    #[test]
    fn released_checkpoint_keeps_its_position_and_is_not_sent_until_it_is_renewed() {
        let checkpoints = checkpoints(|memory| Arc::new(memory));
        let dirs = || checkpoints.store.list_checkpoints().unwrap().len();
        let newest = || checkpoints.list.lock().newest.clone().unwrap();
        let sent = checkpoints.make().unwrap();
        checkpoints.release();
        assert!(newest().meta == sent.meta && newest().snapshot.check_whole().is_err());
        assert_eq!(dirs(), 1);
        drop(sent);
        checkpoints.remove_retired();
        assert_eq!(dirs(), 0);
        checkpoints.make().unwrap().snapshot.check_whole().unwrap();
    }

    #[test]
    fn outdated_checkpoint_is_replaced_at_the_same_position() {
        let checkpoints = checkpoints(|memory| Arc::new(memory));
        let names = || checkpoints.store.list_checkpoints().unwrap();
        checkpoints.renew(|_| true).unwrap();
        assert!(names().is_empty());
        checkpoints.make().unwrap();
        let before = names();
        checkpoints.renew(|_| false).unwrap();
        let renewed = names();
        assert!(renewed.len() == 1 && renewed != before, "{renewed:?}");
        apply(checkpoints.store.engine().as_ref(), 20);
        checkpoints.renew(|applied| applied.index < 20).unwrap();
        assert_eq!(names(), renewed, "the state is ahead of the commit index");
    }

    #[test]
    fn checkpoint_that_is_being_made_is_not_taken_for_a_backup() {
        let checkpoints = checkpoints(|memory| Arc::new(memory));
        let has_others = || checkpoints.pinned_files().unwrap().by_others_bytes.is_some();
        checkpoints.make().unwrap();
        checkpoints.store.checkpoint_files("000001-1-20").unwrap();
        assert!(!has_others());
        checkpoints.store.checkpoint_files("for-client-1").unwrap();
        assert!(has_others());
    }
}
