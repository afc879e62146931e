//! All processes of a command, as process groups.
//!
//! Some programs, such as `timeout`, begin a group of their own. Where `/proc` lists processes, those groups are found
//! too. A process that begins a new session has left on purpose, and is not followed.

use std::collections::BTreeSet;

use rustix::io::Errno;
use rustix::process::{self, Pid, Signal};

pub(super) struct Offspring {
    groups: BTreeSet<i32>,
    /// `holdfastctl`, which adopts the orphans. `None` in the watchdog, because the ID may be in use again.
    supervisor: Option<i32>,
    /// Its other child, which has started just before the command.
    watchdog: i32,
}

/// From `/proc/PID/stat`.
struct Process {
    id: i32,
    parent: i32,
    group: i32,
    session: i32,
    started_at: u64,
}

impl Process {
    fn parse(stat: &str) -> Option<Self> {
        // The name between these two may contain anything.
        let (id, fields) = (stat.split_once(' ')?.0, stat.rsplit_once(") ")?.1);
        let fields: Vec<_> = fields.split(' ').collect();
        let number = |index: usize| fields.get(index)?.parse().ok();
        let started_at = fields.get(19)?.parse().ok()?;
        Some(Self { id: id.parse().ok()?, parent: number(1)?, group: number(2)?, session: number(3)?, started_at })
    }

    fn list() -> Vec<Self> {
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let stats = entries.filter_map(|entry| std::fs::read(entry.path().join("stat")).ok());
        stats.filter_map(|stat| Self::parse(&String::from_utf8_lossy(&stat))).collect()
    }
}

impl Offspring {
    pub(super) fn new(command: Pid, supervisor: Option<Pid>, watchdog: Pid) -> Self {
        let groups = BTreeSet::from([command.as_raw_pid()]);
        Self { groups, supervisor: supervisor.map(Pid::as_raw_pid), watchdog: watchdog.as_raw_pid() }
    }

    pub(super) fn signal(&mut self, signal: Signal) {
        // First, because it cannot follow a parent that has ended.
        self.search();
        self.send(signal);
        // A stopped process handles no signal.
        self.send(Signal::CONT);
    }

    pub(super) fn has_ended(&mut self) -> bool {
        let exists = |group: Pid| process::test_kill_process_group(group) != Err(Errno::SRCH);
        self.groups.retain(|id| Pid::from_raw(*id).is_some_and(exists));
        if self.groups.is_empty() {
            self.search();
        }
        self.groups.is_empty()
    }

    fn send(&self, signal: Signal) {
        for group in self.groups.iter().copied().filter_map(Pid::from_raw) {
            // The caller checks whether the group has ended.
            let _sent = process::kill_process_group(group, signal);
        }
    }

    fn search(&mut self) {
        let all = Process::list();
        let find = |id: i32| all.iter().find(|process| process.id == id);
        let Some(watchdog) = find(self.watchdog) else { return };
        let own_groups = [Some(watchdog.group), self.supervisor.and_then(find).map(|supervisor| supervisor.group)];
        let may_belong = |process: &&Process| {
            let is_newer = process.session == watchdog.session && process.started_at >= watchdog.started_at;
            // To `kill`, the group 1 means all processes.
            is_newer && process.group > 1 && !own_groups.contains(&Some(process.group))
        };
        let candidates: Vec<_> = all.iter().filter(may_belong).collect();
        loop {
            let is_member = |id: i32| candidates.iter().any(|it| it.id == id && self.groups.contains(&it.group));
            let mut outside = candidates.iter().filter(|process| !self.groups.contains(&process.group));
            let child = outside.find(|it| Some(it.parent) == self.supervisor || is_member(it.parent));
            let Some(child) = child else { return };
            self.groups.insert(child.group);
        }
    }
}
