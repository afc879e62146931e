//! Checks the lifecycle rules of an S3 bucket against what the archive needs.

use holdfast_proto::v1::doctor_check::Result as CheckResult;
use serde::Deserialize;
use serde::de::IgnoredAny;

/// Objects of these storage classes cannot be read until they are requested back.
const OFFLINE_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

#[derive(Debug)]
pub struct BucketRules {
    /// Of the archive: empty, or ends with a slash.
    pub(super) prefix: String,
    pub(super) has_versions: Result<bool, String>,
    pub(super) lifecycle: Lifecycle,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Lifecycle {
    rule: Vec<Rule>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Rule {
    #[serde(rename = "ID")]
    id: String,
    status: String,
    /// The form from before filters.
    prefix: String,
    filter: Filter,
    expiration: Expiration,
    transition: Vec<Transition>,
    noncurrent_version_expiration: Option<IgnoredAny>,
    noncurrent_version_transition: Vec<Transition>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Filter {
    prefix: String,
    tag: Vec<IgnoredAny>,
    and: Option<Box<Filter>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Expiration {
    days: u64,
    date: String,
    expired_object_delete_marker: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Transition {
    storage_class: String,
}

impl Rule {
    /// `None` if it applies to none of the archive's objects, which have no tags.
    fn active_prefix(&self) -> Option<&str> {
        let filter = self.filter.and.as_deref().unwrap_or(&self.filter);
        let prefix = if filter.prefix.is_empty() { &self.prefix } else { &filter.prefix };
        (self.status == "Enabled" && filter.tag.is_empty()).then_some(prefix.as_str())
    }

    fn problem(&self) -> Option<(CheckResult, String)> {
        let id = &self.id;
        if self.expiration.days > 0 || !self.expiration.date.is_empty() {
            return Some((CheckResult::Failed, format!("rule {id:?} deletes objects that newer bases still need")));
        }
        if let Some(class) = offline_class(&self.transition) {
            return Some((
                CheckResult::Failed,
                format!("rule {id:?} moves objects to {class}, where no restore reads"),
            ));
        }
        let class = offline_class(&self.noncurrent_version_transition)?;
        Some((CheckResult::Warning, format!("rule {id:?} moves versions to {class}, where --as-of cannot read")))
    }
}

fn offline_class(transitions: &[Transition]) -> Option<&str> {
    transitions.iter().map(|it| it.storage_class.as_str()).find(|class| OFFLINE_CLASSES.contains(class))
}

impl BucketRules {
    /// The result, and its reasons. Only rules that reach the `timeline` or the keyring count.
    pub(super) fn check(&self, timeline: &str) -> (CheckResult, String) {
        let dir = format!("{}{timeline}/", self.prefix);
        let rules = || self.lifecycle.rule.iter().filter_map(|rule| Some((rule.active_prefix()?, rule)));
        let dirs = [dir.clone(), format!("{}keyring/", self.prefix)];
        let overlaps = |prefix: &str| dirs.iter().any(|dir| dir.starts_with(prefix) || prefix.starts_with(dir));
        let overlapping = rules().filter(|(prefix, _)| overlaps(prefix));
        let mut problems: Vec<_> = overlapping.filter_map(|(_, rule)| rule.problem()).collect();
        let covering: Vec<&Rule> =
            rules().filter(|(prefix, _)| dir.starts_with(prefix)).map(|(_, rule)| rule).collect();
        if self.has_versions == Ok(true) && covering.iter().all(|rule| rule.noncurrent_version_expiration.is_none()) {
            problems.push((CheckResult::Warning, "no rule removes noncurrent versions".to_owned()));
        }
        if self.has_versions == Ok(true) && !covering.iter().any(|rule| rule.expiration.expired_object_delete_marker) {
            problems.push((CheckResult::Warning, "no rule removes delete markers, which slow listings".to_owned()));
        }
        if let Err(error) = &self.has_versions {
            problems.push((CheckResult::Warning, format!("versions not checked: {error}")));
        }
        let Some(result) = problems.iter().map(|(result, _)| *result).max() else {
            return (CheckResult::Passed, String::new());
        };
        let reasons: Vec<String> = problems.into_iter().map(|(_, reason)| reason).collect();
        (result, format!("{}; see docs/operate/clouds.md#lifecycle-rules", reasons.join("; ")))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn rules_count_only_where_they_reach_the_archive() {
        use CheckResult::{Failed, Passed, Warning};
        let rule = |parts: &str| format!("<Rule><ID>a</ID><Status>Enabled</Status>{parts}</Rule>");
        let versions = "<NoncurrentVersionExpiration><NoncurrentDays>14</NoncurrentDays></NoncurrentVersionExpiration>";
        let markers = "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
        let good = rule(&format!("<Filter/>{versions}{markers}"));
        let expiring =
            |filter: &str| good.clone() + &rule(&format!("{filter}<Expiration><Days>30</Days></Expiration>"));
        let moving = |what: &str, class: &str| {
            good.clone() + &rule(&format!("<{what}><Days>30</Days><StorageClass>{class}</StorageClass></{what}>"))
        };
        let cases = [
            (good.clone(), Passed),
            (rule(versions), Warning),
            (rule(markers), Warning),
            (good.replace("Enabled", "Disabled"), Warning),
            (good.replace("<Filter/>", "<Filter><Prefix>kv/t/log/</Prefix></Filter>"), Warning),
            (expiring("<Filter><Prefix></Prefix></Filter>"), Failed),
            (expiring("<Prefix>k</Prefix>"), Failed),
            (expiring("<Filter><And><Prefix>kv/t/files/</Prefix></And></Filter>"), Failed),
            (expiring("<Prefix>kv/keyring/</Prefix>"), Failed),
            (expiring("<Prefix>kv2/</Prefix>"), Passed),
            (expiring("<Filter><And><Prefix>logs/</Prefix></And></Filter>"), Passed),
            (expiring("<Filter><Tag><Key>a</Key><Value>b</Value></Tag></Filter>"), Passed),
            (moving("Transition", "GLACIER"), Failed),
            (moving("Transition", "GLACIER_IR"), Passed),
            (moving("NoncurrentVersionTransition", "DEEP_ARCHIVE"), Warning),
        ];
        for (xml, expected) in cases {
            let lifecycle = quick_xml::de::from_str(&format!("<Rules>{xml}</Rules>")).unwrap();
            let rules = BucketRules { prefix: "kv/".to_owned(), has_versions: Ok(true), lifecycle };
            assert_eq!(rules.check("t").0, expected, "{xml}");
        }
        let plain = BucketRules { prefix: String::new(), has_versions: Ok(false), lifecycle: Lifecycle::default() };
        assert_eq!(plain.check("t").0, Passed);
    }
}
