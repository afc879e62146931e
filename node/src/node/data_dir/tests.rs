//! Data directories that earlier versions wrote must open: `node/tests/data-dirs/README.md`.

// These tests copy real directories.
#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_base::env::RealDisk;
use holdfast_base::types::{FeatureLevel, LeaseId};
use holdfast_proto::etcdserverpb::alarm_request::AlarmAction;
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthRoleAddRequest, AuthUserAddRequest, CompactionRequest, DeleteRangeRequest,
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use holdfast_proto::log::auth_change::Change;
use holdfast_proto::log::{Command, outcome};
use holdfast_store::state::command;
use holdfast_store::storage::{Batch, Column, RocksEngineFactory, Store};
use holdfast_store::wal::WalOptions;
use holdfast_store::{auth, lease, mvcc};

use crate::config::{CompatMode, Sources, resolve};
use crate::member::Deadline;
use crate::node::Node;
use crate::node::supervision_tests::start_ready;

const DIRS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data-dirs");
/// Names the directory to make.
const NEW_DIR: &str = "HOLDFAST_NEW_DATA_DIR";
/// Files of RocksDB with paths of the machine. They are not needed to open a database.
const LEFT_OUT: [&str; 2] = ["LOG", "OPTIONS-"];
const TTL_S: i64 = 1_000_000_000;
const LEASES: [i64; 2] = [7, 8];

/// Starts a cluster of one on the directory, and waits until it has applied its log.
async fn start(data_dir: &Path, log: WalOptions) -> Node {
    let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let flags = [
        ("data-dir", data_dir.display().to_string()),
        ("listen-client-urls", "http://127.0.0.1:0".to_owned()),
        ("listen-peer-urls", format!("http://{free}")),
        ("initial-advertise-peer-urls", "http://127.0.0.1:2380".to_owned()),
    ];
    let sources = Sources::gather(CompatMode::Holdfast, &flags, &BTreeMap::new(), None).unwrap();
    let mut settings = resolve(&sources, |_| false).unwrap().settings;
    settings.log = log;
    let node = start_ready(settings).await;
    node.components().reads.read_barrier(Deadline::after_ms(20_000)).await.unwrap();
    node
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &to.join(name));
        } else if !LEFT_OUT.iter().any(|start| name.starts_with(start)) {
            fs::copy(entry.path(), to.join(name)).unwrap();
        }
    }
}

fn put(key: &str, value: &str, lease: i64) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), lease, ..Default::default() }
}

/// Commands of every kind. The keys and names contain the number of the round.
fn commands(round: usize) -> Vec<Command> {
    let (key, lease) = (|name: &str| format!("{name}-{round}"), LEASES[round]);
    let grant = |id| command::lease_grant(LeaseGrantRequest { id, ttl: TTL_S }, Default::default());
    let txn = TxnRequest {
        success: vec![RequestOp { request: Some(Op::RequestPut(put(&key("by-txn"), "1", 0))) }],
        ..Default::default()
    };
    let alarm = |action: AlarmAction| {
        let alarm = AlarmType::Nospace.into();
        command::alarm(AlarmRequest { action: action.into(), member_id: 1, alarm })
    };
    let (role, user) = (AuthRoleAddRequest { name: key("role") }, key("user"));
    let no_password = Some(holdfast_proto::authpb::UserAddOptions { no_password: true });
    let user = AuthUserAddRequest { name: user, options: no_password, ..Default::default() };
    vec![
        command::put(put("counter", &round.to_string(), 0)),
        command::put(put(&key("deleted"), "1", 0)),
        command::delete_range(DeleteRangeRequest { key: key("deleted").into(), ..Default::default() }),
        command::txn(txn),
        grant(lease),
        grant(100),
        command::put(put(&key("leased"), "1", lease)),
        command::lease_revoke(LeaseRevokeRequest { id: 100 }),
        command::lease_expire(&[LeaseId(100)], 1),
        command::compact(CompactionRequest { revision: 3 + round as i64, physical: false }),
        alarm(AlarmAction::Activate),
        alarm(AlarmAction::Deactivate),
        command::auth_change(Change::RoleAdd(role)),
        command::auth_change(Change::UserAdd(user)),
    ]
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes a new directory; see node/tests/data-dirs/README.md"]
async fn make_data_dir() {
    let target = PathBuf::from(DIRS).join(std::env::var(NEW_DIR).expect("the name of the new directory"));
    assert!(!target.exists(), "never change an old directory: it represents those of users");
    let folder = tempfile::tempdir().unwrap();
    // Small segments, because they are preallocated.
    let log = WalOptions { slots: 64, data_bytes: 8 * 1024, ..WalOptions::default() };
    let node = start(&folder.path().join("data"), log).await;
    for round in 0..LEASES.len() {
        // Only the first round is in the state on disk, both are in the log.
        node.member().store().engine().flush().unwrap();
        for command in commands(round) {
            let outcome = node.components().writes.propose(command, Deadline::after_ms(20_000)).await.unwrap();
            assert!(!matches!(outcome.result, None | Some(outcome::Result::Rejection(_))), "{outcome:?}");
        }
    }
    copy_dir(&folder.path().join("data"), &target);
}

/// The state after [`commands`].
fn check_state(node: &Node) {
    let engine = node.member().store().engine();
    let view = engine.view();
    let all = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let found = mvcc::range(&*view, &all).unwrap().kvs;
    let found = found.iter().map(|kv| {
        let [key, value] = [&kv.key, &kv.value].map(|part| String::from_utf8_lossy(part).into_owned());
        (key, value, kv.version, kv.lease)
    });
    let expected = [
        ("by-txn-0", "1", 1, 0),
        ("by-txn-1", "1", 1, 0),
        ("counter", "1", 2, 0),
        ("leased-0", "1", 1, LEASES[0]),
        ("leased-1", "1", 1, LEASES[1]),
    ];
    let expected = expected.map(|(key, value, version, lease)| (key.to_owned(), value.to_owned(), version, lease));
    assert_eq!(found.collect::<Vec<_>>(), expected);
    let before = mvcc::range(&*view, &RangeRequest { key: "counter".into(), revision: 5, ..Default::default() });
    assert_eq!(before.unwrap().kvs[0].value, "0", "history is kept");
    assert_eq!(lease::leases(&*view).unwrap(), LEASES.map(|id| (LeaseId(id), TTL_S)));
    assert_eq!(auth::roles(&*view).unwrap().len(), LEASES.len());
    assert_eq!(auth::users(&*view).unwrap().len(), LEASES.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directories_of_earlier_versions_open() {
    let dirs = fs::read_dir(DIRS).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir());
    let dirs: Vec<PathBuf> = dirs.collect();
    assert!(!dirs.is_empty(), "no directory in {DIRS}");
    for dir in dirs {
        println!("{}", dir.display());
        let folder = tempfile::tempdir().unwrap();
        let data_dir = folder.path().join("data");
        copy_dir(&dir, &data_dir);
        let node = start(&data_dir, WalOptions::default()).await;
        check_state(&node);
        let level = node.member().feature_level().unwrap();
        assert_eq!(level, FeatureLevel::MINIMUM, "only an operator raises the level further");
        node.components().writes.propose(command::put(put("new", "1", 0)), Deadline::after_ms(20_000)).await.unwrap();
        node.stop().await;
    }
}

/// Changes the rows of a copy of the oldest directory, starts it, and returns its bounds and those after a write.
async fn bounds_after_start(change: impl FnOnce(mvcc::RevisionBounds, &mut Batch)) -> [mvcc::RevisionBounds; 2] {
    let folder = tempfile::tempdir().unwrap();
    let data_dir = folder.path().join("data");
    copy_dir(&Path::new(DIRS).join("0.1.0"), &data_dir);
    let engines = Arc::new(RocksEngineFactory::default());
    let engine = Store::open(engines, Arc::new(RealDisk), &data_dir, FeatureLevel::FIRST).unwrap().engine();
    let mut batch = Batch::default();
    change(mvcc::RevisionBounds::load(&*engine.view()).unwrap(), &mut batch);
    engine.write(batch).and_then(|()| engine.flush()).unwrap();
    drop(engine);

    let node = start(&data_dir, WalOptions::default()).await;
    check_state(&node);
    let bounds = || mvcc::RevisionBounds::load(&*node.member().store().engine().view()).unwrap();
    let before = bounds();
    node.components().writes.propose(command::put(put("new", "1", 0)), Deadline::after_ms(20_000)).await.unwrap();
    let after = bounds();
    node.stop().await;
    [before, after]
}

#[tokio::test(flavor = "multi_thread")]
async fn state_with_the_first_rows_of_revisions_or_with_none_continues_its_revisions() {
    let expected = bounds_after_start(|_, _| {}).await;
    let as_in_the_first_versions = |bounds: mvcc::RevisionBounds, batch: &mut Batch| {
        batch.delete(Column::Meta, "revisions");
        batch.put(Column::Meta, "revision", bounds.revision.0.to_le_bytes().to_vec());
        batch.put(Column::Meta, "compacted", bounds.oldest().0.to_le_bytes().to_vec());
    };
    assert_eq!(bounds_after_start(as_in_the_first_versions).await, expected);
    let rebuilt_from_the_log = bounds_after_start(|_, batch| batch.delete(Column::Meta, "revisions")).await;
    assert_eq!(rebuilt_from_the_log, expected);
}
