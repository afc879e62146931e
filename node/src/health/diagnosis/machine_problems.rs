//! Problems with which a member goes on serving: files that cannot be read, and a wall clock that is wrong.

use holdfast_base::rt;
use holdfast_proto::peer::HelloResponse;
use holdfast_proto::utc_text;
use holdfast_store::state;

use crate::health::{Health, Problem, Remedy};
use crate::raft::{MemberEntry, MemberList};

/// The answers that are compared may be a second apart.
const DIFFERENCE_MS_MAX: u64 = 3000;

impl Health {
    /// `answers` has one for each member.
    pub fn machine_problems(&self, members: &MemberList, answers: &[Option<HelloResponse>]) -> Vec<Problem> {
        let of_files = |(view, answer): (&MemberEntry, &Option<HelloResponse>)| {
            let error = answer.as_ref().map(|answer| &answer.file_error).filter(|error| !error.is_empty())?;
            let text = format!("file check failed: member {}, {error}; it may not start again", view.member.name);
            Some(Problem { member: Some(view.id), ..Problem::new(text, Remedy::FILE_CHECK) })
        };
        let files = members.members.iter().zip(answers).filter_map(of_files);
        files.chain(self.clock_problems(members, answers)).collect()
    }

    /// Compares each clock with the median.
    fn clock_problems(&self, members: &MemberList, answers: &[Option<HelloResponse>]) -> Vec<Problem> {
        if members.members.len() == 1 {
            return self.clock_behind_log().into_iter().collect();
        }
        let clocks = members.members.iter().zip(answers);
        let clocks = clocks.filter_map(|(view, answer)| Some((answer.as_ref()?.wall_unix_ms, view)));
        let mut clocks: Vec<_> = clocks.filter(|(unix_ms, _)| *unix_ms > 0).collect();
        clocks.sort_by_key(|(unix_ms, _)| *unix_ms);
        let Some(&(median, reference)) = clocks.get(clocks.len() / 2) else { return Vec::new() };
        clocks.retain(|(unix_ms, _)| unix_ms.abs_diff(median) > DIFFERENCE_MS_MAX);
        let problems = clocks.into_iter().map(|(unix_ms, view)| {
            let (name, other) = (&view.member.name, &reference.member.name);
            let seconds = (unix_ms.abs_diff(median) + 500) / 1000;
            let direction = if unix_ms < median { "behind" } else { "ahead of" };
            let text = format!("clock differs: member {name} is {seconds} s {direction} {other}");
            Problem { member: Some(view.id), ..Problem::new(text, Remedy::CLOCK) }
        });
        problems.collect()
    }

    /// A single member can compare its clock only with what that has shown before.
    fn clock_behind_log(&self) -> Option<Problem> {
        let engine = self.member.store().engine();
        let stamped = state::leader_unix_ms(&*engine.view()).ok()?;
        let text = || format!("clock went back: writes are dated up to {}", utc_text(stamped));
        (stamped > rt::wall_unix_ms() + DIFFERENCE_MS_MAX).then(|| Problem::new(text(), Remedy::CLOCK))
    }
}
