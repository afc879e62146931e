//! Tests generations, installs and checkpoints, with a crash after every single disk change, under every crash policy.

// These tests inspect real files.
#![allow(clippy::disallowed_methods)]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_base::env::{CrashPolicy, Disk, FaultyDisk, OpenMode, RealDisk};
use holdfast_base::types::FeatureLevel;
use tempfile::TempDir;

use super::{EngineKind, batch_in_all_columns, common_number};
use crate::storage::{
    Batch, CheckpointError, CheckpointManifest, Column, Engine, EngineError, FileDigest, MemoryEngineFactory, Store,
    feature_level, feature_level_row, is_no_space,
};

const NEW: u64 = 2;
const OLD: u64 = 1;
const ENOSPC: i32 = 28;

/// A store on the real disk.
struct StoreFixture {
    kind: EngineKind,
    dir: TempDir,
}

impl StoreFixture {
    fn new(kind: EngineKind) -> Self {
        Self { kind, dir: TempDir::new().unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn try_open(&self) -> Result<Store, EngineError> {
        Store::open(self.kind.factory(), Arc::new(RealDisk), self.dir.path(), FeatureLevel::FIRST)
    }

    fn open(&self) -> Store {
        self.try_open().unwrap_or_else(|error| panic!("{:?}: {error}", self.kind))
    }

    fn states(&self) -> Vec<String> {
        RealDisk.list(&self.path("state")).unwrap()
    }
}

fn on_all_engines(test: impl Fn(&StoreFixture)) {
    EngineKind::ALL.into_iter().map(StoreFixture::new).for_each(|home| test(&home));
}

/// Copies a checkpoint as a receiver would, and verifies it.
fn receive(disk: &dyn Disk, from: &Path, manifest: &CheckpointManifest, to: &Path) {
    disk.create_dir_all(to).unwrap();
    for file in manifest.files() {
        let source = disk.open(&from.join(&file.name), OpenMode::Read).unwrap();
        let mut bytes = vec![0; usize::try_from(file.length).unwrap()];
        source.read_exact_at(&mut bytes, 0).unwrap();
        let copy = disk.open(&to.join(&file.name), OpenMode::CreateNew).unwrap();
        copy.write_all_at(&bytes, 0).unwrap();
        copy.sync().unwrap();
    }
    disk.sync_dir(to).unwrap();
    manifest.verify(disk, to).unwrap();
}

fn stored_number(engine: &dyn Engine) -> Option<u64> {
    common_number(&*engine.view())
}

fn write_and_flush(engine: &dyn Engine, number: u64) {
    engine.write(batch_in_all_columns(number)).unwrap();
    engine.flush().unwrap();
}

#[test]
fn store_keeps_its_state_after_a_reopen() {
    on_all_engines(|home| {
        let store = home.open();
        write_and_flush(&*store.engine(), 7);
        drop(store);
        assert_eq!(stored_number(&*home.open().engine()), Some(7));
        assert_eq!(home.states(), ["00000000000000000001", "CURRENT-GENERATION", "CURRENT-GENERATION.copy"]);
    });
}

#[test]
fn checkpoint_can_be_installed_in_another_store() {
    on_all_engines(|home| {
        let source = home.open();
        write_and_flush(&*source.engine(), NEW);
        let manifest = source.checkpoint("base").unwrap();
        assert_eq!(source.read_checkpoint_manifest("base").unwrap(), manifest);

        let target = StoreFixture::new(home.kind);
        let store = target.open();
        write_and_flush(&*store.engine(), OLD);
        let reader = store.engine();
        receive(&RealDisk, &source.checkpoint_dir("base").unwrap(), &manifest, &target.path("received"));
        store.install(&target.path("received")).unwrap();
        assert_eq!(stored_number(&*store.engine()), Some(NEW));
        assert!(!target.path("received").exists(), "the received directory is consumed");

        assert_eq!(stored_number(&*reader), Some(OLD), "who still reads the old state reads on");
        assert_eq!(
            target.states(),
            ["00000000000000000001", "00000000000000000002", "CURRENT-GENERATION", "CURRENT-GENERATION.copy"]
        );
        drop(reader);
        assert_eq!(target.states(), ["00000000000000000002", "CURRENT-GENERATION", "CURRENT-GENERATION.copy"]);

        store.engine().write(batch_in_all_columns(3)).unwrap();
        store.engine().flush().unwrap();
        drop(store);
        assert_eq!(stored_number(&*target.open().engine()), Some(3));
    });
}

#[test]
fn invalid_state_is_rejected_and_the_old_one_kept() {
    on_all_engines(|home| {
        let store = home.open();
        write_and_flush(&*store.engine(), OLD);
        let stray = home.path("stray");
        std::fs::create_dir(&stray).unwrap();
        let rejected = store.install(&stray);
        assert!(
            matches!(&rejected, Err(EngineError::Corrupt { detail }) if detail.contains("format row")),
            "{rejected:?}"
        );
        write_and_flush(&*store.engine(), NEW);
        assert_eq!(home.states(), ["00000000000000000001", "CURRENT-GENERATION", "CURRENT-GENERATION.copy"]);
        drop(store);
        assert_eq!(stored_number(&*home.open().engine()), Some(NEW));
    });
}

#[test]
fn state_of_a_higher_feature_level_is_rejected() {
    const NEXT: FeatureLevel = FeatureLevel(2);
    on_all_engines(|home| {
        let source = Store::open(home.kind.factory(), Arc::new(RealDisk), home.dir.path(), NEXT).unwrap();
        assert_eq!(feature_level(&*source.engine().view()).unwrap(), FeatureLevel::FIRST, "members may lack the next");
        write_and_flush(&*source.engine(), NEW);
        let mut raise = Batch::default();
        let (key, value) = feature_level_row(NEXT, "7.8.9");
        raise.put(Column::Meta, key, value);
        source.engine().write(raise).unwrap();
        let manifest = source.checkpoint("base").unwrap();

        // As a snapshot from the leader, it changes nothing.
        let target = StoreFixture::new(home.kind);
        let store = target.open();
        write_and_flush(&*store.engine(), OLD);
        receive(&RealDisk, &source.checkpoint_dir("base").unwrap(), &manifest, &target.path("received"));
        let rejected = store.install(&target.path("received")).unwrap_err().to_string();
        let reason = "feature level 2 needed, this version supports 1; run Holdfast 7.8.9 or newer";
        assert!(rejected.ends_with(reason), "{rejected}");
        assert_eq!(stored_number(&*store.engine()), Some(OLD));

        source.engine().flush().unwrap();
        drop(source);
        let rejected = home.try_open().unwrap_err().to_string();
        assert!(rejected.ends_with(reason), "{rejected}");
        let source = Store::open(home.kind.factory(), Arc::new(RealDisk), home.dir.path(), NEXT).unwrap();
        assert_eq!(feature_level(&*source.engine().view()).unwrap(), NEXT);
    });
}

#[test]
fn checkpoints_are_listed_verified_and_removed() {
    on_all_engines(|home| {
        let store = home.open();
        write_and_flush(&*store.engine(), 1);
        let first = store.checkpoint("first").unwrap();
        write_and_flush(&*store.engine(), 2);
        store.checkpoint("second").unwrap();
        assert_eq!(store.list_checkpoints().unwrap(), ["first", "second"]);
        let dir = store.checkpoint_dir("first").unwrap();
        first.verify(&RealDisk, &dir).unwrap();
        let file = first.files().iter().max_by_key(|file| file.length).unwrap();
        assert_eq!(FileDigest::of(&RealDisk, &dir.join(&file.name)).unwrap(), file.digest);

        std::fs::write(dir.join("stray"), "x").unwrap();
        let stray = first.verify(&RealDisk, &dir).unwrap_err().to_string();
        assert!(stray.contains("unknown file stray"), "{stray}");
        std::fs::remove_file(dir.join("stray")).unwrap();
        // Replace the file, because RocksDB shares it with the live state.
        let mut bytes = std::fs::read(dir.join(&file.name)).unwrap();
        bytes[0] ^= 1;
        std::fs::remove_file(dir.join(&file.name)).unwrap();
        std::fs::write(dir.join(&file.name), bytes).unwrap();
        let corrupt = first.verify(&RealDisk, &dir).unwrap_err().to_string();
        assert!(corrupt.contains(&file.name) && corrupt.contains("SHA-256"), "{corrupt}");

        assert!(matches!(store.checkpoint("first"), Err(CheckpointError::Exists { .. })));
        store.remove_checkpoint("first").unwrap();
        assert_eq!(store.list_checkpoints().unwrap(), ["second"]);
        assert!(matches!(store.remove_checkpoint("first"), Err(CheckpointError::Missing { .. })));
        assert!(matches!(store.read_checkpoint_manifest("first"), Err(CheckpointError::Missing { .. })));
        for name in ["", "..", ".hidden", "a/b", "../state", "half.tmp", "a b"] {
            assert!(matches!(store.checkpoint(name), Err(CheckpointError::BadName { .. })), "{name:?}");
        }
        store.engine().verify().unwrap();
    });
}

/// Errors must name the damaged part of the layout.
#[test]
fn errors_name_the_corrupt_part_of_the_layout() {
    let rejection = |damage: fn(&Path)| {
        let home = StoreFixture::new(EngineKind::Memory);
        write_and_flush(&*home.open().engine(), 1);
        std::fs::remove_file(home.path("state/CURRENT-GENERATION.copy")).unwrap();
        damage(&home.path("state"));
        match home.try_open() {
            Err(EngineError::Corrupt { detail }) => detail,
            other => panic!("{other:?}"),
        }
    };
    let flipped = rejection(|state| {
        let mut bytes = std::fs::read(state.join("CURRENT-GENERATION")).unwrap();
        bytes[13] ^= 1;
        std::fs::write(state.join("CURRENT-GENERATION"), bytes).unwrap();
    });
    assert!(flipped.ends_with("CURRENT-GENERATION fails its checksum"), "{flipped}");
    let short = rejection(|state| std::fs::write(state.join("CURRENT-GENERATION"), "").unwrap());
    assert!(short.ends_with("CURRENT-GENERATION has the wrong length"), "{short}");
    let no_pointer = rejection(|state| std::fs::remove_file(state.join("CURRENT-GENERATION")).unwrap());
    assert!(no_pointer.contains("CURRENT-GENERATION is missing"), "{no_pointer}");
    let no_state = rejection(|state| std::fs::remove_dir_all(state.join("00000000000000000001")).unwrap());
    assert!(no_state.contains("00000000000000000001, which is missing"), "{no_state}");
    let no_image = rejection(|state| std::fs::remove_file(state.join("00000000000000000001/IMAGE")).unwrap());
    assert!(no_image.contains("format row missing"), "{no_image}");
}

// ---- crashes, on the faulty disk ----

const DIR: &str = "/data";
const RECEIVED: &str = "/data/received";

fn open_on(disk: &FaultyDisk) -> Result<Store, EngineError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Store::open(Arc::new(MemoryEngineFactory::new(disk.clone())), disk, Path::new(DIR), FeatureLevel::FIRST)
}

/// Runs `act` on copies of `disk` that lose power after 1, 2, ... changes, until it succeeds. Passes each resulting
/// disk to `check`.
fn crash_everywhere(
    disk: &FaultyDisk,
    act: impl Fn(&FaultyDisk) -> Result<(), EngineError>,
    check: impl Fn(&FaultyDisk, Outcome),
) {
    let mut tried = 0;
    for policy in CrashPolicy::ALL {
        for seed in 0..8 {
            for changes in 0.. {
                let disk = disk.copy(seed);
                disk.power_off_after(changes);
                let outcome = if act(&disk).is_ok() { Outcome::Done } else { Outcome::CutShort };
                disk.crash(policy);
                check(&disk, outcome);
                tried += 1;
                if outcome == Outcome::Done {
                    break;
                }
            }
        }
    }
    assert!(tried > 24, "nothing was cut short");
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Done,
    CutShort,
}

fn list(disk: &FaultyDisk, dir: &str) -> Vec<String> {
    disk.list(&Path::new(DIR).join(dir)).unwrap()
}

#[test]
fn store_creation_is_crash_safe() {
    let disk = FaultyDisk::new(1);
    crash_everywhere(
        &disk,
        |disk| open_on(disk).map(drop),
        |disk, _| {
            let store = open_on(disk).unwrap();
            assert_eq!(stored_number(&*store.engine()), None);
            assert_eq!(list(disk, ""), ["snapshots", "state"]);
            assert_eq!(list(disk, "state"), ["00000000000000000001", "CURRENT-GENERATION", "CURRENT-GENERATION.copy"]);
        },
    );
}

/// A store with `OLD`, and a received state with `NEW`.
fn store_with_a_received_state() -> FaultyDisk {
    let disk = FaultyDisk::new(1);
    let store = open_on(&disk).unwrap();
    write_and_flush(&*store.engine(), NEW);
    let manifest = store.checkpoint("new").unwrap();
    receive(&disk, &store.checkpoint_dir("new").unwrap(), &manifest, Path::new(RECEIVED));
    store.remove_checkpoint("new").unwrap();
    write_and_flush(&*store.engine(), OLD);
    disk
}

#[test]
fn install_is_crash_safe() {
    crash_everywhere(
        &store_with_a_received_state(),
        |disk| open_on(disk)?.install(Path::new(RECEIVED)).map(drop),
        |disk, outcome| {
            let store = open_on(disk).unwrap();
            let values = stored_number(&*store.engine()).unwrap();
            match outcome {
                Outcome::Done => assert_eq!(values, NEW),
                Outcome::CutShort => assert!(values == OLD || values == NEW),
            }
            assert_eq!(list(disk, "state").len(), 3, "leftovers: {:?}", list(disk, "state"));
            write_and_flush(&*store.engine(), 9);
            drop(store);
            assert_eq!(super::common_number(&*open_on(disk).unwrap().engine().view()), Some(9));
        },
    );
}

#[test]
fn install_goes_on_after_a_full_disk() {
    let disk = store_with_a_received_state();
    let store = open_on(&disk).unwrap();
    let install = store.begin_install(Path::new(RECEIVED));
    // Fails before the files are moved.
    disk.fail_writes(ENOSPC);
    assert!(is_no_space(&store.try_install(&install, |_| Ok(())).unwrap_err()));
    disk.clear_faults();
    // Fails at the pointer.
    let fill_after_open = |_: &dyn Engine| {
        disk.fail_writes(ENOSPC);
        Ok(())
    };
    assert!(is_no_space(&store.try_install(&install, fill_after_open).unwrap_err()));
    assert_eq!(stored_number(&*store.engine()), Some(OLD));
    disk.clear_faults();
    store.try_install(&install, |_| Ok(())).unwrap();
    assert_eq!(stored_number(&*store.engine()), Some(NEW));
    assert_eq!(list(&disk, "state").len(), 3, "leftovers: {:?}", list(&disk, "state"));
    drop(store);
    assert_eq!(stored_number(&*open_on(&disk).unwrap().engine()), Some(NEW));
}

#[test]
fn failed_install_frees_its_space_on_a_full_disk() {
    let disk = store_with_a_received_state();
    let store = open_on(&disk).unwrap();
    let fill_after_open = |_: &dyn Engine| {
        disk.set_capacity_bytes(disk.used_bytes());
        Ok(())
    };
    assert!(is_no_space(&store.install_checked(Path::new(RECEIVED), fill_after_open).unwrap_err()));
    assert_eq!(list(&disk, "state").len(), 3, "leftovers: {:?}", list(&disk, "state"));
}

#[test]
fn abandoned_install_is_removed_once_the_disk_works() {
    let disk = store_with_a_received_state();
    let store = open_on(&disk).unwrap();
    let break_after_open = |_: &dyn Engine| {
        disk.fail_all_syncs();
        Ok(())
    };
    store.install_checked(Path::new(RECEIVED), break_after_open).unwrap_err();
    assert_eq!(list(&disk, "state").len(), 4, "the pointer is not known to be durable");
    disk.clear_faults();
    store.remove_abandoned().unwrap();
    assert_eq!(list(&disk, "state").len(), 3, "leftovers: {:?}", list(&disk, "state"));
}

#[test]
fn writes_after_a_failed_install_survive_a_crash() {
    let before = store_with_a_received_state();
    for policy in CrashPolicy::ALL {
        for syncs in 0.. {
            let disk = before.copy(1);
            let store = open_on(&disk).unwrap();
            disk.fail_sync_after(syncs);
            if store.install(Path::new(RECEIVED)).is_ok() {
                assert!(syncs > 4, "the pointer was never affected");
                break;
            }
            write_and_flush(&*store.engine(), 9);
            drop(store);
            disk.crash(policy);
            assert_eq!(stored_number(&*open_on(&disk).unwrap().engine()), Some(9), "{policy:?}, {syncs} syncs");
        }
    }
}

#[test]
fn checkpoint_is_crash_safe() {
    let disk = FaultyDisk::new(1);
    write_and_flush(&*open_on(&disk).unwrap().engine(), 1);
    let act = |disk: &FaultyDisk| match open_on(disk)?.checkpoint("base") {
        Ok(_) => Ok(()),
        Err(CheckpointError::Engine(error)) => Err(error),
        Err(other) => panic!("{other}"),
    };
    crash_everywhere(&disk, act, |disk, outcome| {
        let store = open_on(disk).unwrap();
        let names = store.list_checkpoints().unwrap();
        assert!(outcome == Outcome::CutShort || names == ["base"]);
        for name in &names {
            let manifest = store.read_checkpoint_manifest(name).unwrap();
            manifest.verify(disk, &store.checkpoint_dir(name).unwrap()).unwrap();
        }
        assert_eq!(list(disk, "snapshots"), names, "leftovers");
        store.checkpoint("another").unwrap();
    });
}

#[test]
fn checkpoint_removal_is_crash_safe() {
    let disk = FaultyDisk::new(1);
    open_on(&disk).unwrap().checkpoint("base").unwrap();
    let act = |disk: &FaultyDisk| match open_on(disk)?.remove_checkpoint("base") {
        Ok(()) => Ok(()),
        Err(CheckpointError::Engine(error)) => Err(error),
        Err(other) => panic!("{other}"),
    };
    crash_everywhere(&disk, act, |disk, outcome| {
        let store = open_on(disk).unwrap();
        let names = store.list_checkpoints().unwrap();
        assert!(outcome == Outcome::CutShort || names.is_empty());
        for name in &names {
            let manifest = store.read_checkpoint_manifest(name).unwrap();
            manifest.verify(disk, &store.checkpoint_dir(name).unwrap()).unwrap();
        }
        assert_eq!(list(disk, "snapshots"), names, "leftovers");
    });
}
