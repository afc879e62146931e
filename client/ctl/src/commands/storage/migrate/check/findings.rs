//! What the facts mean for the move. What etcd does not show is reported as unknown, and never taken for its default.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_client::proto::authorizes_while_fenced;
use holdfast_client::proto::v1::MigrationPhase;
use holdfast_proto::text::parse_duration;

use super::pages::V2Api;
use super::survey::{SourceFacts, TargetFacts};
use crate::output::{counted, go, name_or_id};

const MIGRATION_FEATURE_LEVEL: u32 = 5;
/// Of the download and of the import.
const COPY_BYTES_PER_S: u64 = 50_000_000;
const IMPORT_KEYS_PER_S: u64 = 50_000;
const KUBERNETES_RETENTION: Duration = Duration::from_secs(300);
/// Holdfast has the same defaults as etcd.
const REQUEST_BYTES_DEFAULT: u64 = 1536 << 10;
const TXN_OPS_DEFAULT: u64 = 128;
/// Flags of etcd that clients notice.
const FLAGS: [&str; 5] = ["auto-compaction-retention", "max-request-bytes", "max-txn-ops", "auth-token", CERT_AUTH];
const CERT_AUTH: &str = "client-cert-auth";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    Blocker,
    Warning,
    Unknown,
}

#[derive(Debug)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    pub(super) topic: &'static str,
    pub(super) text: String,
}

struct Findings<'a> {
    source: &'a SourceFacts,
    found: Vec<Finding>,
}

pub(super) fn copy_time(source: &SourceFacts) -> Duration {
    let import_s = source.in_use_bytes.div_ceil(COPY_BYTES_PER_S).max(source.keys.div_ceil(IMPORT_KEYS_PER_S));
    Duration::from_secs(source.size_bytes.div_ceil(COPY_BYTES_PER_S) + import_s)
}

/// The most severe first. `target` is the new cluster, or why it was not read.
pub(super) fn find(source: &SourceFacts, target: Result<&TargetFacts, &str>) -> Vec<Finding> {
    let mut findings = Findings { source, found: Vec::new() };
    findings.check_members();
    findings.check_state();
    findings.check_access();
    findings.check_fence();
    findings.check_compaction();
    findings.check_limits(target.ok());
    findings.check_hidden_settings();
    match target {
        Ok(target) => findings.check_target(target),
        Err(why) => findings.unknown("new cluster", format!("not checked: {why}; set --endpoints")),
    }
    findings.found.sort_by_key(|finding| finding.severity);
    findings.found
}

impl Findings<'_> {
    fn block(&mut self, topic: &'static str, text: impl Into<String>) {
        self.found.push(Finding { severity: Severity::Blocker, topic, text: text.into() });
    }

    fn warn(&mut self, topic: &'static str, text: impl Into<String>) {
        self.found.push(Finding { severity: Severity::Warning, topic, text: text.into() });
    }

    fn unknown(&mut self, topic: &'static str, text: impl Into<String>) {
        self.found.push(Finding { severity: Severity::Unknown, topic, text: text.into() });
    }

    fn has_tls(&self) -> bool {
        self.source.endpoints.iter().any(|(endpoint, _)| endpoint.starts_with("https:"))
    }

    fn check_members(&mut self) {
        let (source, mut reached) = (self.source, BTreeSet::new());
        for (endpoint, status) in &source.endpoints {
            match status.as_ref().map(|status| (status.header.unwrap_or_default(), status.is_learner)) {
                Err(why) => self.warn("members", format!("{endpoint} does not answer: {why}")),
                Ok((header, _)) if header.cluster_id != source.cluster_id => {
                    let id = header.cluster_id;
                    self.block("members", format!("{endpoint} belongs to cluster {id:x}; remove it from --from"));
                }
                Ok((_, true)) => self.warn("members", format!("{endpoint} is a learner; remove it from --from")),
                Ok((header, false)) => reached.extend([header.member_id]),
            }
        }
        let is_given = |url: &String| source.endpoints.iter().any(|(endpoint, _)| endpoint == url);
        let missing = source.members.iter().filter(|member| !member.is_learner && !reached.contains(&member.id));
        let missing: Vec<_> = missing
            .filter(|member| !member.client_ur_ls.is_empty() && !member.client_ur_ls.iter().any(is_given))
            .map(|member| format!("{} ({})", name_or_id(&member.name, member.id), member.client_ur_ls.join(",")))
            .collect();
        if !missing.is_empty() {
            let missing = missing.join(", ");
            let effect = "the migration cannot fail over to these members, nor see their clients";
            self.warn("members", format!("--from lacks {missing}; {effect}"));
        }
    }

    fn check_state(&mut self) {
        let source = self.source;
        let mut numbers = source.version.split('.').map(str::parse::<u32>);
        if !matches!((numbers.next(), numbers.next()), (Some(Ok(3)), Some(Ok(4..=7)))) {
            self.warn("version", format!("etcd {} is untested; 3.4 to 3.7 are supported", source.version));
        }
        for alarm in &source.alarms {
            let (name, id) = (alarm.alarm().as_str_name(), alarm.member_id);
            let advice = match holdfast_client::proto::is_fence_id(id) {
                true => "it is the fence of a cut-over, and the source lacks all later writes: do not disarm it",
                false => "a cut-over needs a source without alarms: remove the cause, then run `alarm disarm` there",
            };
            self.block("alarms", format!("alarm {name} of member {id:x}; {advice}"));
        }
        match source.pages.v2 {
            _ if source.feature_level.is_some() => {}
            Some(V2Api::HasKeys) => self.warn("v2", "etcd has v2 keys. They are not moved: Holdfast has no v2 API"),
            Some(V2Api::Empty) => self.warn("v2", "etcd serves the v2 API, and lists no keys there. Holdfast has none"),
            None if ["3.4.", "3.5."].iter().any(|old| source.version.starts_with(old)) => {
                self.unknown("v2", "/v2/keys cannot be read. Keys of the v2 API are not moved");
            }
            Some(V2Api::Off) | None => {}
        }
        match source.feature_level {
            _ if !source.has_prefix => {}
            None => self.block("prefix", "--prefix needs a Holdfast as the source; move everything, and then split"),
            Some(level) if level < MIGRATION_FEATURE_LEVEL => self.block("prefix", level_text("the source", level)),
            Some(_) if source.keys == 0 => self.warn("prefix", "no key has this prefix"),
            Some(_) => {}
        }
        if let Some(first) = source.split_leases.first() {
            let leases = counted(source.split_leases.len() as u64, "lease");
            let advice = "each undoes a cut-over; attach the keys to separate leases";
            self.block("prefix", format!("{leases} with keys on both sides, such as {first:016x}: {advice}"));
        }
        if source.feature_level.is_some() {
            self.warn("settings", "flags, limits of tenants, switches and idempotency records are not moved");
        }
    }

    fn check_access(&mut self) {
        let source = self.source;
        if self.has_tls() {
            self.warn(
                "certificates",
                "clients will see the new cluster's certificate: it must be from a CA that they trust, and have the \
                 host names that they use",
            );
        }
        if self.has_tls() && source.pages.flag(CERT_AUTH).is_some_and(|value| !["false", "0"].contains(&value)) {
            let users = if source.has_auth { ", whose common names are users" } else { "" };
            let advice = "start the new members with --client-cert-auth, and etcd's CA in --trusted-ca-file";
            self.warn("certificates", format!("etcd requires client certificates{users}; {advice}"));
        }
        if source.has_auth && source.pages.flag("auth-token").is_some_and(|kind| kind.starts_with("jwt")) {
            self.warn(
                "tokens",
                "etcd issues JSON web tokens. Clients with a password log in again by themselves; those that get \
                 their tokens elsewhere need the same --auth-token on the new members",
            );
        }
        if source.version.starts_with("3.4.") && source.users > 0 {
            self.warn(
                "passwords",
                "etcd 3.4 does not show that a password has changed: change none until the cut-over",
            );
        }
    }

    /// No obstacle to the start: etcd can be upgraded while it is followed, and isolated only without clients.
    fn check_fence(&mut self) {
        let source = self.source;
        let mut versions = source.endpoints.iter().filter_map(|(_, status)| Some(&status.as_ref().ok()?.version));
        if let Some(version) = versions.find(|version| source.has_auth && !authorizes_while_fenced(version)) {
            self.warn(
                "cut-over",
                format!(
                    "it will be rejected, because any client of a fenced etcd {version} can turn off authentication; \
                     upgrade to 3.5.36 or newer, or see docs/start/migrate.md#etcd-before-3536"
                ),
            );
        }
    }

    fn check_compaction(&mut self) {
        let source = self.source;
        let mode = source.pages.flag("auto-compaction-mode").unwrap_or("periodic");
        let setting = source.pages.flag("auto-compaction-retention");
        let retention = match setting {
            None => None,
            Some(revisions) if mode == "revision" => {
                let seconds = revisions.parse::<u64>().ok().and_then(|count| count.checked_div(source.writes_per_s));
                seconds.filter(|_| revisions != "0").map(Duration::from_secs)
            }
            // A bare number is hours.
            Some(time) => {
                let time = parse_duration(&format!("{time}h")).or_else(|_| parse_duration(time));
                time.ok().filter(|time| !time.is_zero())
            }
        };
        if let Some(setting) = setting.filter(|setting| source.feature_level.is_none() && *setting != "0") {
            self.warn(
                "compaction",
                format!(
                    "after the cut-over, Holdfast keeps history for as long as it fits; for etcd's setting, start the \
                     members with --auto-compaction-mode={mode} --auto-compaction-retention={setting}"
                ),
            );
        }
        let shortest = retention.into_iter().chain(source.is_kubernetes.then_some(KUBERNETES_RETENTION)).min();
        // The estimate is rough.
        if let Some(kept) = shortest.filter(|kept| *kept < copy_time(source) * 2) {
            let (kept, copy) = (go::duration(kept), go::duration(copy_time(source)));
            self.warn(
                "retention",
                format!(
                    "the source keeps about {kept} of history, and the copy takes about {copy}. A copy that is slower \
                     than that starts again, and may never catch up; keep more history during the move"
                ),
            );
        }
    }

    fn check_limits(&mut self, target: Option<&TargetFacts>) {
        let source = self.source;
        let above = |flag, default| source.pages.flag(flag)?.parse::<u64>().ok().filter(|value| *value > default);
        if let Some(bytes) = above("max-request-bytes", REQUEST_BYTES_DEFAULT) {
            let advice = "start the new members with the same; their value cannot be read";
            self.warn("limits", format!("etcd has --max-request-bytes={bytes}, above the default; {advice}"));
        }
        if let Some(count) = above("max-txn-ops", TXN_OPS_DEFAULT) {
            let flag = format!("etcd has --max-txn-ops={count}");
            match target.and_then(|target| target.accepts_txn_ops) {
                Some(true) => {}
                Some(false) => self.warn("limits", format!("{flag}, and the new cluster less; raise it there")),
                None => self.warn("limits", format!("{flag}, above the default; start the new members with the same")),
            }
        }
        let Some(quota) = target.map(|target| target.quota_bytes).filter(|_| !source.has_prefix) else { return };
        let needs = [(Some(source.in_use_bytes), "data"), (source.pages.quota_bytes, "quota")];
        if let Some((Some(bytes), name)) = needs.into_iter().find(|(bytes, _)| *bytes > Some(quota)) {
            let (quota, bytes) = (go::size(quota), go::size(bytes));
            let text = format!("the new cluster's quota of {quota} is below the source's {name} of {bytes}");
            self.warn("quota", format!("{text}; raise --quota-backend-bytes"));
        }
    }

    fn check_hidden_settings(&mut self) {
        let source = self.source;
        let matters = |flag: &&str| match *flag {
            "auth-token" => source.has_auth,
            CERT_AUTH => self.has_tls(),
            _ => true,
        };
        let hidden = FLAGS.into_iter().filter(matters).filter(|flag| source.pages.flag(flag).is_none());
        let quota = source.pages.quota_bytes.is_none().then_some("quota-backend-bytes");
        let hidden: Vec<_> = hidden.chain(quota).map(|flag| format!("--{flag}")).collect();
        if source.feature_level.is_none() && !hidden.is_empty() {
            let advice = match source.pages.flags {
                Some(_) => "not on etcd's command line. If its ETCD_* variables set one",
                None => "etcd's settings cannot be read. If it has one of these",
            };
            self.unknown("flags", format!("{}: {advice}, give it to the new members too", hidden.join(", ")));
        }
    }

    fn check_target(&mut self, target: &TargetFacts) {
        use MigrationPhase::{Aborted, Copying, CuttingOver, Following};
        const TOPIC: &str = "new cluster";
        const EMPTY: &str = "use members with empty data directories";
        let source = self.source;
        if target.cluster_id == source.cluster_id {
            let advice = "set --endpoints to another cluster, with its own --initial-cluster-token";
            return self.block(TOPIC, format!("it has the same cluster id as the source; {advice}"));
        }
        if target.is_secondary {
            return self.block(TOPIC, format!("it is not a primary; {EMPTY}"));
        }
        match target.migration {
            Some((Copying | Following | CuttingOver | Aborted, id)) if id == source.cluster_id => {
                self.warn(TOPIC, "its migration from this source has been started; see `migrate status`");
            }
            Some(_) => self.block(TOPIC, format!("it has been used for a migration, see `migrate status`; {EMPTY}")),
            None => {}
        }
        if target.feature_level < MIGRATION_FEATURE_LEVEL {
            self.block(TOPIC, level_text("it", target.feature_level));
        }
        if !target.contents.is_empty() {
            self.block(TOPIC, format!("it is not empty: it has {}; {EMPTY}", target.contents.join(" and ")));
        }
        if target.has_auth && !source.has_auth {
            self.block(TOPIC, "authentication is on, but off at the source; run `auth disable` on the new cluster");
        } else if target.has_users {
            self.warn(TOPIC, "its users and roles will be replaced by the source's, and so will root's password");
        }
    }
}

fn level_text(cluster: &str, level: u32) -> String {
    format!("{cluster} has feature level {level}, and needs {MIGRATION_FEATURE_LEVEL}; see `upgrade plan`")
}
