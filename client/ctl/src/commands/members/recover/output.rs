//! The plan and the result of `recover`.

use std::time::SystemTime;

use holdfast_client::proto::utc_text;
use holdfast_client::proto::v1::recovery_plan::{Action, Member, Source};
use holdfast_client::proto::v1::recovery_status::Done;
use holdfast_client::proto::v1::{RecoveryPlan, RecoveryRequest};

use crate::output::age::when;
use crate::output::{ByteStyle, Json, Object, Simple, Tabular, lines, to_json};

/// A larger difference between the clocks of this machine and of the host is shown.
const CLOCK_DIFFERENCE_MS_MAX: u64 = 60_000;

pub(super) struct ShownPlan<'a> {
    pub(super) plan: RecoveryPlan,
    pub(super) request: &'a RecoveryRequest,
}

impl ShownPlan<'_> {
    fn names(&self, action: Action) -> String {
        let members = self.plan.members.iter().filter(|member| member.action() == action);
        members.map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ")
    }

    fn loss(&self) -> String {
        let until = if self.plan.is_running { "; the cluster goes on until the switch" } else { "" };
        match (self.plan.source(), self.request.to) {
            (Source::Primary, _) => "nothing that the primary's archive has".to_owned(),
            (Source::SetAside, _) => format!("all writes since the last recovery{until}"),
            (_, Some(target)) => format!("all writes after {target}{until}"),
            (Source::Survivor | Source::Archive, None) => "later writes, if the lost members had any".to_owned(),
        }
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let (plan, host) = (&self.plan, self.names(Action::Host));
        let source = match plan.source() {
            Source::Survivor => format!("the member {host}"),
            Source::Archive => "the archive".to_owned(),
            Source::SetAside => format!("what {host} has set aside"),
            Source::Primary => "the archive of the primary".to_owned(),
        };
        let mut lines = vec![format!("Source:        {source}: {}", plan.reason)];
        if plan.newest_unix_ms != 0 {
            let revision = if plan.revision == 0 { String::new() } else { format!("revision {}, ", plan.revision) };
            lines.push(format!("Newest write:  {revision}{}", when(plan.newest_unix_ms)));
        }
        lines.push(format!("Lost:          {}", self.loss()));
        if plan.source() != Source::Primary {
            lines.push(
                "Clients:       revisions jump ahead; watches must read again, and users log in again".to_owned(),
            );
        }
        let width = plan.members.iter().map(|member| member.name.chars().count()).max().unwrap_or(0);
        for (number, member) in plan.members.iter().enumerate() {
            let action = match member.action() {
                Action::Host => "begins the new cluster, and sets aside any old data",
                Action::Replaced => "sets its data aside, and joins",
                Action::Joins => "is empty, and joins",
                Action::Silent => "DOES NOT ANSWER; if it returns, it sets its data aside, and joins",
                Action::Unchanged => "is not of this cluster",
            };
            lines.push(format!("{:<15}{:<width$}  {action}", if number == 0 { "Members:" } else { "" }, member.name));
        }
        let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let clock =
            format!("the clock of {host} shows {}; the first revision comes from it", utc_text(plan.host_unix_ms));
        let clock = (now_ms.abs_diff(plan.host_unix_ms) > CLOCK_DIFFERENCE_MS_MAX).then_some(&clock);
        lines.extend(plan.warnings.iter().chain(clock).map(|warning| format!("WARNING: {warning}")));
        if !plan.is_running && !self.names(Action::Silent).is_empty() {
            lines.push(
                "If silent members run behind a partition, their clients keep writing, and keep locks.".to_owned(),
            );
        }
        lines
    }

    pub(super) fn question(&self) -> String {
        match self.names(Action::Silent) {
            silent if silent.is_empty() || self.plan.is_running => "Type yes to recover: ".to_owned(),
            silent => format!("Type yes if these are stopped: {}: ", crate::text::printable(&silent)),
        }
    }
}

impl Simple for ShownPlan<'_> {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        lines(self.lines().into_iter())
    }
}

pub(super) struct Recovered {
    pub(super) done: Done,
    /// Whether this command has waited for it.
    pub(super) is_new: bool,
    pub(super) request: RecoveryRequest,
}

impl Simple for Recovered {
    fn simple(&self, _: ByteStyle) -> Vec<u8> {
        let Done { cluster_id, revision, unix_ms, is_serving, .. } = self.done;
        let goes_back = self.request.to.is_some() || self.request.is_undo;
        let first = match self.is_new {
            true => format!("Cluster {cluster_id:x} recovered from revision {revision}"),
            false => format!("Cluster {cluster_id:x} was recovered already, {}; nothing changed", when(unix_ms)),
        };
        let repeat = (goes_back && !self.is_new).then_some("To drop the writes since then too, add --again");
        let next = match is_serving {
            true => "It serves; `holdfastctl status` shows the other members as they join",
            false => "It was NOT seen serving; check with `holdfastctl status` that its first member runs",
        };
        lines([first].into_iter().chain(repeat.into_iter().chain([next]).map(String::from)))
    }
}

impl Tabular for ShownPlan<'_> {}
impl Tabular for Recovered {}

to_json!(
    ShownPlan<'_>: shown => Object::default()
        .always("source", shown.plan.source().as_str_name())
        .always("reason", &shown.plan.reason)
        .unless_zero("revision", shown.plan.revision)
        .unless_zero("newest_unix_ms", shown.plan.newest_unix_ms)
        .always("is_running", shown.plan.is_running)
        .messages("members", &shown.plan.members)
        .always("warnings", shown.plan.warnings.iter().map(Json::from).collect::<Vec<_>>()),
    Member: member => Object::default().always("name", &member.name).always("action", member.action().as_str_name()),
    Recovered: it => Object::default()
        .always("cluster_id", it.done.cluster_id)
        .always("is_new", it.is_new)
        .always("unix_ms", it.done.unix_ms)
        .always("revision", it.done.revision)
        .always("is_serving", it.done.is_serving),
);
