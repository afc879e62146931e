//! Settings of the archive.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::flags::{ARCHIVE, ArchiveFlags};
use super::values::{self, InvalidValue};
use super::{ConfigError, Sources};
use crate::archive::{ArchiveSettings, KeySources, Retention, StoreAccess, StoreLocation, check_url};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// Settings that also serve to read the archives of other clusters.
const ACCESS_SETTINGS: [&str; 4] =
    ["archive-options-file", "archive-key-file", "archive-kms-socket", "archive-scratch-dir"];
/// An empty value is an error, from any source. A template with an unset variable would give a plain archive.
pub(super) const KEY_SETTINGS: [&str; 2] = ["archive-key-file", "archive-kms-socket"];

pub(super) fn access(flags: &ArchiveFlags, sources: &Sources, data_dir: &Path) -> Result<StoreAccess, ConfigError> {
    let is_empty = |name: &&str| sources.get(name).is_some_and(|given| given.text.trim().is_empty());
    if let Some(name) = KEY_SETTINGS.into_iter().find(is_empty) {
        return Err(ConfigError::Conflict(format!("--{name} is empty; name a file, or remove the setting")));
    }
    let scratch_dir = flags.archive_scratch_dir.as_ref().filter(|dir| !dir.is_empty());
    Ok(StoreAccess {
        options_file: flags.archive_options_file.clone(),
        keys: KeySources { file: flags.archive_key_file.clone(), kms_socket: flags.archive_kms_socket.clone() },
        scratch_dir: scratch_dir.map_or_else(|| StoreAccess::new(data_dir).scratch_dir, PathBuf::from),
    })
}

/// `None` without `--archive-url`, and with an empty one, which switches the archive off.
pub(super) fn settings(
    flags: &ArchiveFlags,
    sources: &Sources,
    access: &StoreAccess,
) -> Result<Option<ArchiveSettings>, ConfigError> {
    let Some(url) = &flags.archive_url else {
        let mut given = sources.given().map(|(setting, _)| setting);
        return match given.find(|setting| setting.group == ARCHIVE && !ACCESS_SETTINGS.contains(&setting.name)) {
            Some(setting) => Err(ConfigError::Conflict(format!("--{} needs --archive-url", setting.name))),
            None => Ok(None),
        };
    };
    if url.trim().is_empty() {
        return Ok(None);
    }
    // Without the text, which may contain credentials.
    let invalid = |expected| ConfigError::Conflict(format!("invalid --archive-url: expected {expected}"));
    let default = ArchiveSettings::new(access.location(&check_url(url).map_err(invalid)?));
    Ok(Some(ArchiveSettings {
        base_interval: flags.archive_base_interval,
        drill_interval: flags.drill_schedule,
        log_bytes_max: flags.archive_max_log_bytes,
        retention: Retention {
            history: flags.archive_retention,
            weeks: flags.archive_keep_weekly,
            months: flags.archive_keep_monthly,
            ..default.retention
        },
        ..default
    }))
}

/// The defaults of an archive.
pub(super) fn defaults() -> ArchiveSettings {
    ArchiveSettings::new(StoreLocation::new(""))
}

/// A duration of at least a second.
pub(super) fn period(text: &str) -> Result<Duration, InvalidValue> {
    let period = match text.trim() {
        "daily" => Some(DAY),
        "weekly" => Some(7 * DAY),
        other => values::duration(other).ok(),
    };
    let period = period.filter(|period| (Duration::from_secs(1)..=DAY * u32::from(u16::MAX)).contains(period));
    period.ok_or_else(|| InvalidValue("a length of time like 7d, 12h or 30m, daily, or weekly".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_need_a_unit() {
        assert_eq!([period("7d"), period("weekly"), period("168h")], [Ok(7 * DAY), Ok(7 * DAY), Ok(7 * DAY)]);
        for text in ["", "7", "0", "0d", "-1d", "10ms", "0 3 * * *"] {
            assert!(period(text).is_err(), "{text:?}");
        }
    }
}
