//! Objects of an archive that were damaged, or forged with a valid checksum and name.
//!
//! Listing, verification and restore may fail, but must end.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use holdfast_base::codec::checksum::append_checksum;
use holdfast_base::codec::hex;
use holdfast_base::env::FaultyDisk;
use holdfast_base::types::MemberId;
use holdfast_node::archive::{
    Archive, ArchiveStore, BaseSource, MemoryObjectStore, Progress, Segment, Verified, Workspace, start_of_chain,
};
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_proto::v1::RestoreTarget;
use holdfast_proto::v1::restore_target::Point;
use holdfast_store::state::command;
use holdfast_store::storage::MemoryEngineFactory;
use holdfast_store::wal::RawEntry;
use sha2::{Digest as _, Sha256};
use tokio::runtime::Runtime;

use crate::input::Input;
use crate::request::Member;

const TIMELINE: &str = "0000000000000001-0000000000000002";
const MAGIC_BYTES: usize = 8;
const DIGEST_DIGITS: usize = 64;

type Objects = BTreeMap<String, (Bytes, u64)>;

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime"));

pub fn check(input: &mut Input<'_>) {
    static WHOLE: LazyLock<Objects> = LazyLock::new(|| RUNTIME.block_on(whole_archive()));
    let point =
        [None, Some(Point::Revision(input.number().cast_signed())), Some(Point::UnixS(1000 + input.number() / 2))];
    let (target, damages, mut objects) =
        (RestoreTarget { point: input.choose(&point), fraction_ms: 0 }, input.below(4), WHOLE.clone());
    (0..damages).for_each(|_| damage(&mut objects, input));
    let store = MemoryObjectStore { objects: objects.into(), ..MemoryObjectStore::default() };
    let (archive, progress) =
        (Archive::new(&ArchiveStore::without_key(Arc::new(store)), TIMELINE).without_retries(), Progress::default());
    let is_restored = RUNTIME.block_on(async {
        let Ok(catalog) = archive.catalog().await else { return false };
        let mut verified = Verified::of_listing(&catalog, 0, None);
        let _may_fail = archive.verify_checksums(&catalog, &mut verified, &progress).await;
        let _may_fail = archive.verify_replay(&catalog, &mut verified, &workspace(), &progress).await;
        archive.restore(&catalog, target, &workspace(), &progress).await.is_ok()
    });
    assert!(is_restored || damages > 0 || target.point.is_some(), "a whole archive restores");
}

fn workspace() -> Workspace {
    let disk = Arc::new(FaultyDisk::new(1));
    let engines = Arc::new(MemoryEngineFactory::new(disk.clone()));
    Workspace { engines, disk, dir: "/restored".into(), reserved_bytes: 0 }
}

fn damage(objects: &mut Objects, input: &mut Input<'_>) {
    let mut key = input.choose(&objects.keys().cloned().collect::<Vec<_>>());
    let (stored, unix_ms) = objects.remove(&key).expect("a listed key");
    let mut stored = stored[..stored.len() - 4].to_vec();
    match input.below(8) {
        0 => return,
        1 => input.damage(&mut stored),
        // Another first number in the name.
        2 => {
            let start = key.rfind('/').expect("a directory") + 1;
            key.replace_range(start..(start + 20).min(key.len()), &format!("{:020}", input.number()));
        }
        _ => {
            let block = stored.get(MAGIC_BYTES + 4..).unwrap_or_default();
            let mut content = lz4_flex::block::decompress(block, 1 << 16).unwrap_or_default();
            input.damage(&mut content);
            key.replace_range(key.len().saturating_sub(DIGEST_DIGITS).., &hex(&Sha256::digest(&content)));
            stored.truncate(MAGIC_BYTES);
            stored.extend(lz4_flex::block::compress_prepend_size(&content));
        }
    }
    append_checksum(&mut stored);
    objects.insert(key, (stored.into(), unix_ms));
}

/// Two bases, each followed by two segments.
async fn whole_archive() -> Objects {
    let (store, mut member) = (Arc::new(MemoryObjectStore::default()), Member::with_all_features());
    let archive = Archive::new(&ArchiveStore::without_key(store.clone()), TIMELINE);
    let put = |key: u8| command::put(PutRequest { key: vec![b'a' + key].into(), ..PutRequest::default() });
    let (mut link, mut previous) = (start_of_chain(member.apply(put(0)).expect("applied").0), None);
    for upload_id in 1..=2 {
        let source = BaseSource {
            store: Arc::clone(&member.store),
            disk: member.disk.clone(),
            member: MemberId(1),
            member_name: "m1".to_owned(),
            previous: previous.take(),
            cluster_name: "fuzz".to_owned(),
            is_previous_damaged: false,
            upload_id,
        };
        previous = Some(archive.create_base(&source, &Progress::default()).await.expect("a base"));
        for _ in 0..2 {
            let entry = |key| {
                let (log_id, payload) = member.apply(put(key)).expect("applied");
                RawEntry { log_id, kind: 1, payload: payload.into() }
            };
            let segment = Segment::new(link, (0..2).map(entry).collect(), None);
            archive.put_segment(&segment).await.expect("a segment");
            link = segment.last();
        }
    }
    archive.put_log_end(link.index, None).await.expect("an end");
    store.objects.lock().clone()
}
