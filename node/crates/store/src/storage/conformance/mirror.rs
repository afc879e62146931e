//! Runs random scenarios on all engines, and compares all results.

use std::fmt::Debug;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{EngineFixture, EngineKind};
use crate::storage::{Batch, Column, Engine, Scan, ScanStep, View};

const SEEDS: u64 = 160;
const STEPS: usize = 60;

/// The number of engines.
const ENGINES: usize = EngineKind::ALL.len();

struct Engines {
    /// Dropped before their directories.
    engines: [Arc<dyn Engine>; ENGINES],
    benches: [EngineFixture; ENGINES],
    /// Directory of all states. May change to that of a checkpoint.
    home: String,
}

impl Engines {
    fn new() -> Self {
        let benches = EngineKind::ALL.map(EngineFixture::in_memory);
        let engines = benches.each_ref().map(EngineFixture::open);
        Self { benches, engines, home: "state".to_owned() }
    }

    fn write(&self, batch: &Batch) {
        self.engines.iter().for_each(|engine| engine.write(batch.clone()).unwrap());
    }

    fn reopen(mut self) -> Self {
        self.engines.iter().for_each(|engine| engine.flush().unwrap());
        let Self { benches, engines, home } = self;
        drop(engines);
        let engines = benches.each_ref().map(|fixture| fixture.open_at(&fixture.path(&home)));
        self = Self { benches, engines, home };
        self
    }

    fn move_to_checkpoint(self, name: &str) -> Self {
        let dirs: [PathBuf; ENGINES] = self.benches.each_ref().map(|fixture| fixture.path(name));
        for (engine, dir) in self.engines.iter().zip(&dirs) {
            engine.checkpoint(dir).unwrap();
        }
        let Self { benches, engines, .. } = self;
        drop(engines);
        let engines = benches.each_ref().map(|fixture| fixture.open_at(&fixture.path(name)));
        Self { benches, engines, home: name.to_owned() }
    }
}

/// Few short keys, so that they repeat, from bytes that test the order.
fn key(rng: &mut StdRng) -> Vec<u8> {
    let length = rng.random_range(0..4);
    (0..length).map(|_| *[0x00, 0x01, b'a', b'b', 0x7f, 0x80, 0xff].get(rng.random_range(0..7)).unwrap()).collect()
}

fn value(rng: &mut StdRng) -> Vec<u8> {
    let length = if rng.random_ratio(1, 20) { 20_000 } else { rng.random_range(0..40) };
    (0..length).map(|_| rng.random()).collect()
}

fn column(rng: &mut StdRng) -> Column {
    Column::ALL[rng.random_range(0..Column::ALL.len())]
}

fn batch(rng: &mut StdRng) -> Batch {
    let mut batch = Batch::default();
    for _ in 0..rng.random_range(0..12) {
        if rng.random_ratio(2, 3) {
            batch.put(column(rng), key(rng), value(rng));
        } else {
            batch.delete(column(rng), key(rng));
        }
    }
    batch
}

/// The first `limit` rows of a scan.
fn rows(view: &dyn View, column: Column, scan: Scan<'_>, limit: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        rows.push((key.to_vec(), value.to_vec()));
        if rows.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    view.scan(column, scan, &mut visit).unwrap();
    rows
}

/// The keys of a scan that seeks one of `targets` after each row.
fn seek_rows(view: &dyn View, column: Column, scan: Scan<'_>, targets: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut rows = Vec::new();
    let mut visit = |key: &[u8], _: &[u8]| {
        rows.push(key.to_vec());
        targets.get(rows.len()).map_or(ScanStep::Stop, |target| ScanStep::Seek(target.clone()))
    };
    view.seek_scan(column, scan, &mut visit).unwrap();
    rows
}

/// The result of `read` on every engine, which must be equal.
fn equal<T: Debug + PartialEq>(views: &[Box<dyn View + '_>; ENGINES], what: &str, read: impl Fn(&dyn View) -> T) -> T {
    let [first, others @ ..] = views.each_ref().map(|view| read(&**view));
    for (other, kind) in others.into_iter().zip(&EngineKind::ALL[1..]) {
        assert_eq!(first, other, "{what}: {:?} and {kind:?}", EngineKind::ALL[0]);
    }
    first
}

fn compare_some(all: &Engines, rng: &mut StdRng, step_name: &str) {
    let views = all.engines.each_ref().map(|engine| engine.view());
    for _ in 0..rng.random_range(1..6) {
        let column = column(rng);
        let (from, end) = (key(rng), key(rng));
        equal(&views, &format!("{step_name}: get {from:x?}"), |view| view.get(column, &from).unwrap());
        let keys: Vec<_> = (0..rng.random_range(0..70)).map(|_| key(rng)).collect();
        let keys: Vec<_> = keys.iter().map(Vec::as_slice).collect();
        equal(&views, &format!("{step_name}: get {keys:x?}"), |view| view.multi_get(column, &keys).unwrap());
        let to = rng.random_bool(0.7).then_some(end.as_slice());
        let scan = Scan { from: &from, to, backwards: rng.random() };
        let limit = rng.random_range(1..30);
        let targets: Vec<Vec<u8>> = (0..limit).map(|_| key(rng)).collect();
        let scanned = format!("{step_name}: {column:?} {scan:x?}");
        equal(&views, &format!("{scanned} seeking {targets:x?}"), |view| seek_rows(view, column, scan, &targets));
        equal(&views, &scanned, |view| rows(view, column, scan, limit));
    }
}

fn compare_all(all: &Engines, step_name: &str) {
    let views = all.engines.each_ref().map(|engine| engine.view());
    for column in Column::ALL {
        for backwards in [false, true] {
            let scan = Scan { from: b"", to: None, backwards };
            equal(&views, &format!("{step_name}: {column:?}"), |view| rows(view, column, scan, usize::MAX));
        }
    }
}

fn run_seed(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut all = Engines::new();
    for step in 0..STEPS {
        let step_name = format!("seed {seed}, step {step}");
        match rng.random_range(0..100) {
            0..60 => all.write(&batch(&mut rng)),
            60..90 => compare_some(&all, &mut rng, &step_name),
            90..94 => all.engines.iter().for_each(|engine| engine.flush().unwrap()),
            94..96 => all.engines.iter().for_each(|engine| engine.defragment().unwrap()),
            96..98 => all = all.move_to_checkpoint(&format!("checkpoint-{step}")),
            _ => all = all.reopen(),
        }
    }
    compare_all(&all, &format!("seed {seed}, at the end"));
    all.engines.iter().for_each(|engine| engine.verify().unwrap());
}

#[test]
fn all_engines_agree() {
    std::thread::scope(|scope| {
        for half in 0..2 {
            scope.spawn(move || (0..SEEDS).filter(|seed| seed % 2 == half).for_each(run_seed));
        }
    });
}
