//! Cuts the power inside every disk operation of a random workload, under every crash policy.
//!
//! After each restart: the vote is the last acknowledged one, or the one being saved; every acknowledged entry is
//! intact; no truncated entry is back; any other entry was at least appended; and no entry is corrupt, because a torn
//! write is no corruption.

use holdfast_base::env::CrashPolicy;
use holdfast_base::rt::TestRng;
use holdfast_base::types::Vote;

use super::*;
use crate::wal::WalReadError;

#[derive(Clone, Debug)]
enum Step {
    Append(Vec<RawEntry>),
    Sync,
    Truncate(Option<LogId>),
    Purge(LogId),
    Vote(Vote),
    Prepare,
}

/// The expected content of the log.
#[derive(Clone, Debug, Default)]
struct Model {
    start: u64,
    purged: Option<LogId>,
    entries: Vec<RawEntry>,
    /// How many of `entries` are durable.
    durable: usize,
    vote: Option<Vote>,
}

impl Model {
    fn end(&self) -> u64 {
        self.start + self.entries.len() as u64
    }

    fn log_id(&self, index: u64) -> Option<LogId> {
        match index.checked_sub(self.start) {
            Some(position) => self.entries.get(position as usize).map(|entry| entry.log_id),
            None => self.purged.filter(|purged| purged.index == index),
        }
    }

    fn apply(&mut self, step: &Step) {
        match step {
            Step::Append(entries) => self.entries.extend(entries.iter().cloned()),
            Step::Sync => self.durable = self.entries.len(),
            Step::Truncate(last) => {
                let keep = last.map_or(0, |last| last.index + 1 - self.start) as usize;
                self.entries.truncate(keep);
                self.durable = self.durable.min(keep);
            }
            Step::Purge(upto) => {
                let gone = ((upto.index + 1 - self.start) as usize).min(self.entries.len());
                self.entries.drain(..gone);
                // A purge writes pending entries first.
                self.durable = self.entries.len();
                (self.start, self.purged) = (upto.index + 1, Some(*upto));
            }
            Step::Vote(vote) => self.vote = Some(*vote),
            Step::Prepare => {}
        }
    }
}

fn workload(seed: u64, steps: usize) -> Vec<Step> {
    let mut rng = TestRng::new(seed);
    let mut model = Model::default();
    let mut term = 1;
    let mut planned_steps = vec![Step::Vote(Vote { term, node: 1, committed: true })];
    model.apply(&planned_steps[0]);
    while planned_steps.len() < steps {
        let step = match rng.below(20) {
            0..8 => {
                let count = rng.between(1, 4);
                let entries = (0..count).map(|position| {
                    let bytes = if rng.below(30) == 0 { 900 } else { rng.below(180) };
                    let payload: Vec<u8> = (0..bytes).map(|_| rng.below(256) as u8).collect();
                    entry(term, model.end() + position, payload)
                });
                Step::Append(entries.collect())
            }
            8..14 => Step::Sync,
            14..16 if !model.entries.is_empty() => {
                let cut = rng.between(model.start.max(model.end().saturating_sub(12)), model.end() - 1);
                term += 1;
                planned_steps.push(Step::Vote(Vote { term, node: 2, committed: false }));
                model.apply(&planned_steps[planned_steps.len() - 1]);
                Step::Truncate(cut.checked_sub(1).and_then(|last| model.log_id(last)))
            }
            16 if model.end() > model.start => {
                let upto = rng.between(model.start, model.end() - 1);
                Step::Purge(model.log_id(upto).unwrap())
            }
            17 if rng.below(4) == 0 => Step::Purge(LogId { term, index: model.end() + rng.below(20) }),
            18 => {
                term += 1;
                Step::Vote(Vote { term, node: 3, committed: rng.below(2) == 0 })
            }
            19 => Step::Prepare,
            _ => continue,
        };
        model.apply(&step);
        planned_steps.push(step);
    }
    planned_steps
}

fn perform(log: &Wal, step: &Step) -> Result<(), crate::wal::WalError> {
    match step {
        Step::Append(entries) => log.append(entries),
        Step::Sync => log.sync().map(|_| ()),
        Step::Truncate(last) => log.truncate_after(*last),
        Step::Purge(upto) => log.purge(*upto),
        Step::Vote(vote) => log.save_vote(*vote),
        Step::Prepare => log.preallocate_next().map(|_| ()),
    }
}

/// The state before the interrupted step, and that step.
struct CrashedRun {
    before: Model,
    interrupted: Option<Step>,
}

fn run(disk: &FaultyDisk, planned_steps: &[Step]) -> CrashedRun {
    let mut before = Model::default();
    let Ok((log, _)) = open(disk) else { return CrashedRun { before, interrupted: None } };
    for step in planned_steps {
        if perform(&log, step).is_err() {
            return CrashedRun { before, interrupted: Some(step.clone()) };
        }
        before.apply(step);
    }
    CrashedRun { before, interrupted: None }
}

fn contents(log: &Wal) -> Vec<Result<RawEntry, LogId>> {
    let (Some(first), Some(last)) = (log.first(), log.last()) else { return Vec::new() };
    (first.index..=last.index)
        .map(|index| match log.read(index..index + 1, usize::MAX) {
            Ok(entries) => Ok(entries[0].clone()),
            Err(WalReadError::CorruptEntry { log_id }) => Err(log_id),
            Err(error) => panic!("entry {index}: {error}"),
        })
        .collect()
}

/// That a vote won may be lost, but never invented.
fn is_kept(saved: Option<Vote>, found: Option<Vote>) -> bool {
    match (saved, found) {
        (Some(saved), Some(found)) => {
            (saved.term, saved.node) == (found.term, found.node) && (saved.committed || !found.committed)
        }
        (saved, found) => saved == found,
    }
}

/// Compares the log with the states it may be in.
fn check(log: &Wal, crashed: &CrashedRun) -> Result<(), String> {
    let after = crashed.interrupted.as_ref().map(|step| {
        let mut after = crashed.before.clone();
        after.apply(step);
        after
    });
    let candidates: Vec<&Model> = std::iter::once(&crashed.before).chain(&after).collect();
    if !candidates.iter().any(|model| is_kept(model.vote, log.vote())) {
        return Err(format!("vote {:?}", log.vote()));
    }
    if !candidates.iter().any(|model| model.purged == log.purged()) {
        return Err(format!("purged {:?}", log.purged()));
    }
    let held = contents(log);
    let mut reasons = Vec::new();
    for model in candidates.iter().filter(|model| model.purged == log.purged()) {
        match agrees(&held, log, model, crashed) {
            Ok(()) => return Ok(()),
            Err(reason) => reasons.push(reason),
        }
    }
    Err(reasons.join("; or: "))
}

fn agrees(held: &[Result<RawEntry, LogId>], log: &Wal, model: &Model, crashed: &CrashedRun) -> Result<(), String> {
    if let Some(first) = log.first().filter(|first| first.index != model.start) {
        return Err(format!("starts at {first}, not {}", model.start));
    }
    // Interrupted steps may have made pending entries durable, but must not lose durable ones.
    let surely = match crashed.interrupted {
        Some(Step::Purge(upto)) => {
            let before = crashed.before.start + crashed.before.durable as u64;
            before.saturating_sub(model.start.max(crashed.before.start)).min((upto.index + 1).max(before)) as usize
        }
        _ => model.durable.min(crashed.before.durable),
    };
    if held.len() < surely.min(model.entries.len()) || held.len() > model.entries.len() {
        return Err(format!("holds {}, {} durable, {} appended", held.len(), surely, model.entries.len()));
    }
    for (position, (found, expected)) in held.iter().zip(&model.entries).enumerate() {
        match found {
            Ok(found) if found == expected => {}
            other => return Err(format!("position {position}: {other:?}, not {:?}", expected.log_id)),
        }
    }
    Ok(())
}

fn crash_everywhere(seed: u64, steps: usize) -> u64 {
    let planned_steps = workload(seed, steps);
    let whole = FaultyDisk::new(seed);
    run(&whole, &planned_steps);
    let changes = whole.counters().changes;
    let mut cases = 0;
    for cut in 0..changes {
        let stopped = FaultyDisk::new(seed);
        stopped.power_off_after(cut);
        let crashed = run(&stopped, &planned_steps);
        for policy in CrashPolicy::ALL {
            let name = format!("seed {seed}, power off in change {cut} of {changes}, {policy:?}");
            let disk = stopped.copy(seed ^ cut << 8);
            disk.crash(policy);
            restart(&disk, &crashed, &name);
            cases += 1;
        }
    }
    cases
}

/// Checks the log after a crash, and that it still works.
fn restart(disk: &FaultyDisk, crashed: &CrashedRun, name: &str) {
    let name = format!("{name}, during {:?}", crashed.interrupted);
    let (log, opened) = open(disk).unwrap_or_else(|error| panic!("{name}: {error}"));
    check(&log, crashed).unwrap_or_else(|reason| panic!("{name}: {reason}\n{opened:#?}"));
    // Recovered entries are durable.
    let held = contents(&log);
    drop(log);
    disk.crash(CrashPolicy::LoseUnsynced);
    let (log, again) = open(disk).unwrap_or_else(|error| panic!("{name}, again: {error}"));
    assert_eq!(contents(&log), held, "{name}: opened twice, {again:?}");
    assert_eq!(again.repairs, Vec::<String>::new(), "{name}: repaired once is repaired");
    continue_after_crash(disk, log, &name);
}

/// Checks that the recovered log still works.
fn continue_after_crash(disk: &FaultyDisk, log: Wal, name: &str) {
    let index = log.last().or(log.purged()).map_or(0, |last| last.index + 1);
    log.save_vote(Vote { term: 1000, node: 9, committed: true }).unwrap();
    log.append(&[entry(1000, index, "more"), entry(1000, index + 1, vec![7; 300])]).unwrap();
    log.sync().unwrap();
    let held = contents(&log);
    drop(log);
    disk.crash(CrashPolicy::LoseUnsynced);
    let (log, _) = open(disk).unwrap_or_else(|error| panic!("{name}, after more: {error}"));
    assert_eq!(contents(&log), held, "{name}, after more");
}

#[test]
fn crash_at_any_point_loses_and_revives_nothing() {
    let cases: u64 = (1..=12).map(|seed| crash_everywhere(seed, 60)).sum();
    assert!(cases > 5_000, "only {cases} crash points");
}

#[test]
#[ignore = "minutes; run it after changing anything that writes"]
fn crash_at_any_point_loses_and_revives_nothing_in_long_runs() {
    for seed in 100..400 {
        crash_everywhere(seed, 120);
    }
}

/// Batches over several sectors, a truncation, and a second segment.
fn short_workload() -> Vec<Step> {
    let append = |term, indexes: std::ops::Range<u64>, bytes: usize| {
        Step::Append(indexes.map(|index| entry(term, index, vec![index as u8 + 1; bytes])).collect())
    };
    vec![
        Step::Vote(Vote { term: 1, node: 1, committed: true }),
        append(1, 0..1, 40),
        Step::Sync,
        append(1, 1..4, 90),
        Step::Sync,
        Step::Vote(Vote { term: 2, node: 2, committed: false }),
        Step::Truncate(Some(LogId { term: 1, index: 1 })),
        append(2, 2..4, 20),
        Step::Sync,
        append(2, 4..6, 130),
        Step::Sync,
        append(2, 6..8, 30),
        Step::Sync,
    ]
}

/// Each subset of up to seven unsynced sectors and names, and some of the larger ones. In half of the cases the power
/// fails again during recovery.
#[test]
fn any_subset_of_unsynced_sectors_is_recovered() {
    const SUBSETS_MAX: u64 = 1 << 7;
    const RECOVERY_CHANGES: u64 = 12;
    let planned_steps = short_workload();
    let whole = FaultyDisk::new(1);
    run(&whole, &planned_steps);
    let (mut rng, mut cases) = (TestRng::new(1), 0);
    for cut in 0..whole.counters().changes {
        let stopped = FaultyDisk::new(1);
        stopped.power_off_after(cut);
        let crashed = run(&stopped, &planned_steps);
        let subsets = 1_u64 << stopped.unsynced_parts();
        for number in 0..subsets.min(SUBSETS_MAX) {
            let kept = if subsets > SUBSETS_MAX { rng.below(subsets) } else { number };
            let disk = stopped.copy(number);
            disk.crash_keeping(kept);
            restart(&disk.copy(number), &crashed, &format!("change {cut}, kept {kept:b}"));
            let again = number % RECOVERY_CHANGES;
            disk.power_off_after(again);
            let _cut_short = open(&disk);
            disk.crash(CrashPolicy::KeepSubset);
            restart(&disk, &crashed, &format!("change {cut}, kept {kept:b}, change {again} of recovery"));
            cases += 2;
        }
    }
    assert!(cases > 1000, "only {cases} cases");
}

/// The process restarts after a failed fsync, but the machine does not. Cached data may not be on disk, and must be
/// rewritten before it is acknowledged (ATC'20).
#[test]
fn tail_is_rewritten_after_a_failed_fsync() {
    for synced in 0..3 {
        let disk = FaultyDisk::new(synced);
        let (log, _) = open(&disk).unwrap();
        log.save_vote(Vote { term: 1, node: 1, committed: true }).unwrap();
        for index in 0..synced {
            log.append(&[entry(1, index, "durable")]).unwrap();
            log.sync().unwrap();
        }
        log.append(&[entry(1, synced, "written, and the sync failed")]).unwrap();
        disk.fail_all_syncs();
        let error = log.sync().unwrap_err();
        assert!(error.is_fatal());
        disk.clear_faults();
        assert!(matches!(log.append(&[entry(1, synced + 1, "x")]), Err(crate::wal::WalError::Poisoned { .. })));
        assert!(log.sync().is_err() && log.save_vote(Vote { term: 9, node: 1, committed: true }).is_err());
        disk.kill();
        let (log, _) = open(&disk).unwrap();
        let held = contents(&log);
        drop(log);
        disk.crash(CrashPolicy::LoseUnsynced);
        let (log, opened) = open(&disk).unwrap();
        assert_eq!((contents(&log), opened.repairs), (held.clone(), vec![]), "what was opened was durable");
        assert!(held.len() as u64 >= synced);
    }
}

#[test]
fn vote_with_a_failed_sync_is_durable_once_read() {
    let disk = FaultyDisk::new(1);
    let (log, _) = open(&disk).unwrap();
    log.save_vote(Vote { term: 1, node: 1, committed: true }).unwrap();
    disk.fail_next_sync();
    log.save_vote(Vote { term: 2, node: 2, committed: false }).unwrap_err();
    disk.kill();
    let (log, _) = open(&disk).unwrap();
    let seen = log.vote();
    drop(log);
    disk.crash(CrashPolicy::LoseUnsynced);
    assert_eq!(open(&disk).unwrap().0.vote(), seen);
}

#[test]
fn committed_flag_of_a_vote_needs_no_sync_of_its_own() {
    let won = Vote { term: 1, node: 2, committed: true };
    let disk = FaultyDisk::new(1);
    let (log, _) = open(&disk).unwrap();
    log.save_vote(Vote { committed: false, ..won }).unwrap();
    disk.fail_next_sync();
    log.save_vote(won).unwrap();
    assert_eq!(log.vote(), Some(won));
    // The next sync fails.
    log.save_vote(Vote { term: 2, node: 3, committed: false }).unwrap_err();
    drop(log);
    disk.crash(CrashPolicy::LoseUnsynced);
    assert_eq!(open(&disk).unwrap().0.vote(), Some(Vote { committed: false, ..won }));

    let (log, _) = open(&disk).unwrap();
    log.save_vote(won).unwrap();
    log.append(&[entry(1, 0, "x")]).unwrap();
    log.sync().unwrap();
    log.purge(LogId { term: 1, index: 0 }).unwrap();
    drop(log);
    disk.crash(CrashPolicy::LoseUnsynced);
    assert_eq!(open(&disk).unwrap().0.vote(), Some(won));
}
