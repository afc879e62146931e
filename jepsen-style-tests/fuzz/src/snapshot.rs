//! Snapshot files, which an operator may get from anywhere.
//!
//! A whole file restores the same keys. A damaged one is rejected, or gives a state that a member can read and write.

use std::path::Path;

use holdfast_base::env::{Disk as _, OpenMode};
use holdfast_base::types::FeatureLevel;
use holdfast_node::etcd_snapshot::{DigestCheck, SnapshotReader, SnapshotWriter, import};
use holdfast_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use holdfast_proto::mvccpb::KeyValue;
use holdfast_store::mvcc;
use holdfast_store::state::command;

use crate::input::Input;
use crate::request::{Member, accepted_command};

const DAMAGES_MAX: usize = 16;

fn put(key: &'static str) -> holdfast_proto::log::Command {
    command::put(PutRequest { key: key.into(), value: vec![1; 1500].into(), ..PutRequest::default() })
}

fn keys_of(member: &Member) -> Option<Vec<KeyValue>> {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    mvcc::range(&*member.engine().view(), &all).ok().map(|response| response.kvs)
}

pub fn check(input: &mut Input<'_>) {
    let (mut source, path) = (Member::with_all_features(), Path::new("/data/snapshot.db"));
    // More than a page of history, so that the file has a branch.
    let more = (0..input.below(4)).filter_map(|_| accepted_command(input));
    for command in ["a", "b", "a"].map(put).into_iter().chain(more) {
        source.apply(command).expect("an accepted request is applied");
    }
    let (engine, file) = (source.engine(), source.disk.open(path, OpenMode::CreateNew).expect("a new file"));
    let writer = SnapshotWriter::plan(&*engine.view()).expect("a whole state");
    writer.write_to(&*engine.view(), &*file, None).expect("memory takes it");

    let (is_whole, mut bytes) = (input.is_empty(), source.disk.contents(path).expect("the file"));
    for _ in 0..DAMAGES_MAX {
        if !input.is_empty() {
            input.damage(&mut bytes);
        }
    }
    source.disk.write_durable(path, &bytes);
    // The author of a file can also compute its digest.
    let mut target = Member::new();
    let reader = SnapshotReader::open(&*source.disk, path, DigestCheck::Skipped).ok();
    let is_imported = reader.is_some_and(|file| {
        file.summary().is_ok() && import(&file, &*target.engine(), FeatureLevel::SUPPORTED).is_ok()
    });
    if is_whole {
        assert!(is_imported);
        assert_eq!(keys_of(&target), keys_of(&source));
    }
    if is_imported {
        keys_of(&target).expect("an imported state can be read");
        let all = DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: true };
        for command in [put("a"), put("b"), command::delete_range(all)] {
            target.apply(command).expect("an imported state takes writes");
        }
    }
}
