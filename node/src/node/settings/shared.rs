//! The settings that all data members should have alike. Otherwise the cluster's behavior depends on which member
//! leads, or on which one a client calls.

use std::time::Duration;

use holdfast_proto::peer::SharedSetting;
use holdfast_proto::text::{duration_text, size_text};
use holdfast_store::auth::TokenSettings;

use super::Settings;
use crate::member::{AutoCompaction, LearnerPromotion};

const NOT_SET: &str = "not set";

impl Settings {
    /// The values in effect, so that two spellings of one value are equal.
    pub fn shared(&self) -> Vec<SharedSetting> {
        let Self { limits, timing, placement, .. } = self;
        let ms = |ms| duration_text(Duration::from_millis(ms));
        let or_not_set =
            |value: Option<String>| value.filter(|it| !it.is_empty()).unwrap_or_else(|| NOT_SET.to_owned());
        // Its default follows the memory of the machine.
        let delete_keys_max = self.given.get("max-delete-keys").filter(|given| *given != "0");
        let compaction = match self.auto_compaction {
            AutoCompaction::Off => "0".to_owned(),
            AutoCompaction::Periodic { keep_ms } => ms(keep_ms),
            AutoCompaction::Revisions { keep } => format!("{keep} revisions"),
            AutoCompaction::WhileItFits | AutoCompaction::BesideArchive => NOT_SET.to_owned(),
        };
        let tokens = match &self.auth.tokens {
            TokenSettings::Simple { ttl } => format!("simple for {}", duration_text(*ttl)),
            TokenSettings::Jwt { method, ttl, .. } => format!("jwt by {method} for {}", duration_text(*ttl)),
        };
        let of_all = [
            ("quota-backend-bytes", size_text(limits.quota_bytes_max)),
            ("max-request-bytes", size_text(limits.request_bytes_max as u64)),
            ("max-txn-ops", limits.txn_ops_max.to_string()),
            ("max-delete-keys", or_not_set(delete_keys_max.map(|_| limits.delete_keys_max.to_string()))),
            ("max-learners", limits.learners_max.to_string()),
            ("request-timeout", ms(limits.request_deadline_ms)),
            ("auto-compaction-retention", compaction),
            ("scrub-interval", duration_text(limits.scrub.interval)),
            ("heartbeat-interval", ms(timing.heartbeat_ms)),
            ("election-timeout", ms(timing.election_ms)),
            ("preferred-leader-zones", or_not_set(Some(placement.leader_zones.join(",")))),
            ("standby-delay", duration_text(placement.standby_delay)),
            ("auto-promote-learners", (self.learners == LearnerPromotion::BecomeVoters).to_string()),
            ("auth-token", tokens),
            ("archive-url", or_not_set(self.archive.as_ref().map(|archive| archive.location.url.clone()))),
        ];
        let of_archive = self.archive.iter().flat_map(|archive| {
            [
                ("archive-retention", duration_text(archive.retention.history)),
                ("archive-keep-weekly", archive.retention.weeks.to_string()),
                ("archive-keep-monthly", archive.retention.months.to_string()),
                ("archive-base-interval", duration_text(archive.base_interval)),
            ]
        });
        let all = of_all.into_iter().chain(of_archive);
        all.map(|(flag, value)| SharedSetting { flag: flag.to_owned(), value }).collect()
    }
}
