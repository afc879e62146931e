//! Encrypted archives in memory.

use std::path::PathBuf;

use holdfast_base::codec::hex;
use holdfast_base::env::{FaultyDisk, OpenMode};
use holdfast_proto::archive::KeyringHeader;
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_proto::v1::keyring_request::Action;
use holdfast_proto::v1::{KeyringListing, KeyringRequest, RestoreTarget};
use holdfast_store::state::command;

use super::*;
use crate::archive::MemoryObjectStore;
use crate::archive::objects::{Encoding, pack, sha256};
use crate::archive::tests::{Cluster, TIMELINE};

/// As a member that has just started with these keys.
fn open(objects: &Arc<MemoryObjectStore>, keys: &[&Key]) -> Archive {
    let (disk, file): (Arc<dyn Disk>, _) = (Arc::new(FaultyDisk::new(1)), PathBuf::from("/key"));
    let lines: Vec<String> = keys.iter().map(|key| hex(key.bytes())).collect();
    disk.open(&file, OpenMode::CreateNew).unwrap().write_all_at(lines.join("\n").as_bytes(), 0).unwrap();
    let sources = KeySources { file: (!keys.is_empty()).then_some(file), kms_socket: None };
    Archive::new(&ArchiveStore::new(objects.clone(), &sources, &disk), TIMELINE)
}

async fn encrypted(key: &Key) -> Cluster {
    let objects = Arc::new(MemoryObjectStore::default());
    Cluster::with(open(&objects, &[key]), objects, 1, 2).await
}

async fn change(archive: &Archive, action: Action, id: &str, keys: &[&Key]) -> Result<KeyringListing, String> {
    let master_keys = keys.iter().map(|key| key.bytes().to_vec().into()).collect();
    let request = KeyringRequest { action: action.into(), master_keys, id: id.to_owned(), ..Default::default() };
    archive.change_keyring(&request, |_| async { Ok(()) }).await.map_err(|error| error.to_string())
}

async fn key_error(archive: &Archive) -> String {
    let errors = [archive.catalog().await.map(drop), archive.put_log_end(1, None).await].map(Result::unwrap_err);
    assert!(errors.iter().all(|error| matches!(error, ArchiveError::Key(_))), "{errors:?}");
    errors[1].to_string()
}

#[tokio::test]
async fn objects_and_their_names_reveal_no_content() {
    let key = Key::random();
    let mut cluster = encrypted(&key).await;
    let put = PutRequest { key: "Kq7-secret".into(), value: "Vz3-hidden".into(), ..PutRequest::default() };
    cluster.write_commands(vec![command::put(put)]).await;
    cluster.make_base().await;
    let objects = cluster.objects.objects.lock().clone();
    for (path, (stored, _)) in objects {
        for secret in [&b"Kq7-"[..], b"Vz3-", TIMELINE.as_bytes(), key.bytes()] {
            assert!(!stored.windows(secret.len()).any(|bytes| bytes == secret), "{path}");
        }
        if let Some(name) = path.strip_prefix(&format!("{TIMELINE}/")) {
            assert!(!name.ends_with(&hex(&sha256(&cluster.archive.get(name, Ok).await.unwrap()))), "{path}");
        }
    }
    cluster.archive = open(&cluster.objects, &[&Key::random(), &key]);
    assert!(cluster.restore(RestoreTarget::LATEST).await.unwrap().is_complete);
}

#[tokio::test]
async fn each_object_that_is_changed_swapped_or_plain_is_noticed() {
    let key = Key::random();
    let mut cluster = encrypted(&key).await;
    assert_eq!(cluster.verify().await.problems, [""; 0]);
    let whole = cluster.objects.objects.lock().clone();
    for (number, (path, (stored, _))) in whole.iter().enumerate() {
        *cluster.objects.objects.lock() = whole.clone();
        let mut flipped = stored.to_vec();
        flipped[number * 7 % stored.len()] ^= 1;
        let other = whole.values().cycle().skip(number).find(|(other, _)| other != stored).unwrap().0.clone();
        let mut forgeries = vec![(path.clone(), flipped.into()), (path.clone(), other)];
        if let Some(name) = path.strip_prefix(&format!("{TIMELINE}/")) {
            let content = cluster.archive.get(name, Ok).await.unwrap();
            // With the right content, and the name that a plain archive would have.
            let plain_path = format!("{}-{}", path.rsplit_once('-').unwrap().0, hex(&sha256(&content)));
            for (path, key) in [(path, None), (&plain_path, None), (path, Some(Key::random()))] {
                forgeries.push((path.clone(), Encoding(key).encode(path, &pack(&content))));
            }
        }
        for (forged_path, forged) in forgeries {
            let mut objects = whole.clone();
            objects.remove(path);
            objects.insert(forged_path.clone(), (forged, 0));
            *cluster.objects.objects.lock() = objects;
            cluster.archive = open(&cluster.objects, &[&key]);
            assert!(!cluster.verify().await.problems.is_empty(), "{forged_path}");
            // It checks that the cluster had the restored state.
            cluster.restore(RestoreTarget::LATEST).await.unwrap();
        }
    }
}

#[tokio::test]
async fn wrong_or_missing_key_reads_and_writes_nothing() {
    let key = Key::random();
    let cluster = encrypted(&key).await;
    let before = cluster.keys("");
    assert!(key_error(&open(&cluster.objects, &[])).await.contains("archive is encrypted"));
    let error = key_error(&open(&cluster.objects, &[&Key::random()])).await;
    assert!(error.contains("wrong key") && error.contains(&key.id().to_string()), "{error}");
    assert_eq!(cluster.keys(""), before);

    let objects = Arc::new(MemoryObjectStore::default());
    let plain = Cluster::with(open(&objects, &[]), objects, 1, 1).await;
    assert!(key_error(&open(&plain.objects, &[&key])).await.contains("use a new --archive-url"));
    assert_eq!(plain.keys(KEYRING), [""; 0]);
}

#[tokio::test]
async fn changes_of_keys_rewrite_nothing_and_lock_a_removed_key_out() {
    let [old, new, offline] = [(); 3].map(|()| Key::random());
    let (mut cluster, old_id) = (encrypted(&old).await, old.id().to_string());
    let (with_old, before) = (cluster.archive.clone(), cluster.keys(TIMELINE));
    assert_eq!(change(&with_old, Action::Add, "", &[&new, &offline, &old]).await.unwrap().master_keys.len(), 3);
    let error = change(&with_old, Action::Remove, &old_id, &[&new, &offline]).await.unwrap_err();
    assert!(error.contains("would have no key"), "{error}");
    cluster.archive = open(&cluster.objects, &[&new]);
    let error = change(&cluster.archive, Action::Remove, &old_id, &[]).await.unwrap_err();
    assert!(error.contains(&format!("lacks {}", offline.id())), "{error}");
    let listing = change(&cluster.archive, Action::Remove, &old_id, &[&offline]).await.unwrap();
    assert_eq!((listing.master_keys.len(), listing.own_ids), (2, vec![new.id().to_string()]));
    assert_eq!((cluster.keys(TIMELINE), cluster.keys(KEYRING).len()), (before, 2));

    cluster.write_segment().await;
    cluster.make_base().await;
    assert!(key_error(&open(&cluster.objects, &[&old])).await.contains("wrong key"));
    // It has the old data key in memory.
    assert!(matches!(with_old.catalog().await, Err(ArchiveError::Key(_))));
    assert!(matches!(with_old.put_log_end(1, None).await, Err(ArchiveError::Key(_))));
    cluster.archive = open(&cluster.objects, &[&offline]);
    assert_eq!(cluster.verify().await.problems, [""; 0]);
    cluster.restore(RestoreTarget::revision(2)).await.unwrap();
}

#[tokio::test]
async fn holder_of_an_old_data_key_cannot_bring_it_back() {
    let key = Key::random();
    let cluster = encrypted(&key).await;
    let leaked = cluster.archive.keys().known.lock().await.for_writing().unwrap();
    change(&cluster.archive, Action::Rotate, "", &[]).await.unwrap();
    let header = KeyringHeader { number: 99, wrapped: leaked.wrapped().to_vec() };
    let forged = Keyring::new(header, leaked.newest().clone(), Vec::new());
    cluster.objects.objects.lock().insert(forged.object_keys().remove(0), (forged.stored(), 0));
    let used = open(&cluster.objects, &[&key]).key_for_writing().await.unwrap().unwrap();
    assert_ne!(used.id(), leaked.newest_key().id());
}

#[tokio::test(start_paused = true)]
async fn lost_keyring_is_put_back_and_one_of_a_race_is_kept() {
    let key = Key::random();
    let mut cluster = encrypted(&key).await;
    // Another member has found the store empty too.
    let elsewhere = Arc::new(MemoryObjectStore::default());
    open(&elsewhere, &[&key]).put_log_end(0, None).await.unwrap();
    cluster.objects.objects.lock().retain(|path, _| !path.starts_with(KEYRING));
    assert!(key_error(&open(&cluster.objects, &[&key])).await.contains("no keyring"));
    rt::sleep(KEYRING_AGE_MAX).await;
    cluster.write_segment().await;
    cluster.objects.objects.lock().extend(elsewhere.objects.lock().clone());
    cluster.make_base().await;
    cluster.objects.objects.lock().retain(|path, _| !path.starts_with(KEYRING));
    assert!(matches!(open(&cluster.objects, &[]).catalog().await, Err(ArchiveError::Key(_))));
    cluster.make_base().await;
    cluster.archive = open(&cluster.objects, &[&key]);
    assert_eq!((cluster.verify().await.problems, cluster.keys(KEYRING).len()), (Vec::new(), 2));
}

#[tokio::test]
async fn keyring_of_another_archive_stops_uploads_until_it_is_gone() {
    let [shared, other] = [(); 2].map(|()| Key::random());
    let (mut cluster, foreign) = (encrypted(&shared).await, encrypted(&shared).await);
    change(&foreign.archive, Action::Add, "", &[&other]).await.unwrap();
    change(&foreign.archive, Action::Rotate, "", &[&other]).await.unwrap();
    let own = cluster.objects.objects.lock().clone();
    let copied = foreign.objects.objects.lock().clone().into_iter().filter(|(path, _)| path.starts_with(KEYRING));
    cluster.objects.objects.lock().extend(copied);
    for archive in [cluster.archive.clone(), open(&cluster.objects, &[&shared])] {
        assert!(archive.key_for_base().await.unwrap_err().to_string().contains("keyrings of two archives"));
        archive.catalog().await.unwrap();
    }
    *cluster.objects.objects.lock() = own;
    cluster.make_base().await;
    assert_eq!(cluster.verify().await.problems, [""; 0]);
}

#[tokio::test]
async fn member_that_has_found_the_store_empty_checks_it_again() {
    let objects = Arc::new(MemoryObjectStore::default());
    let without_key = open(&objects, &[]);
    assert!(without_key.key_for_writing().await.unwrap().is_none());
    open(&objects, &[&Key::random()]).put_log_end(0, None).await.unwrap();
    assert!(key_error(&without_key).await.contains("archive is encrypted"));
}

#[tokio::test]
async fn outdated_keyring_stops_retention() {
    let key = Key::random();
    let mut cluster = encrypted(&key).await;
    let outdated = cluster.objects.objects.lock().clone().into_iter().filter(|(path, _)| path.starts_with(KEYRING));
    change(&cluster.archive, Action::Rotate, "", &[]).await.unwrap();
    cluster.make_base().await;
    cluster.objects.objects.lock().retain(|path, _| !path.starts_with(KEYRING));
    cluster.objects.objects.lock().extend(outdated);
    cluster.archive = open(&cluster.objects, &[&key]);
    cluster.write_segment().await;
    cluster.make_base().await;
    let report = cluster.prune(Duration::ZERO).await;
    assert!(report.objects == 0 && report.kept_because.contains("outdated"), "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn probe_of_doctor_is_not_confirmed_while_the_key_check_hangs() {
    let archive = open(&Arc::new(MemoryObjectStore::default()), &[&Key::random()]);
    let hanging = archive.keys().known.lock().await;
    assert!(matches!(archive.has("doctor/1").await, Err(ArchiveError::Key(_))));
    drop(hanging);
    assert!(matches!(archive.has("doctor/1").await, Ok(false)));
}
