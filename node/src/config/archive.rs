//! Settings of the archive.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::ConfigError;
use super::flags::{SETTINGS, is_about_archive};
use super::resolve::FlagReader;
use super::values::{self, InvalidValue};
use crate::archive::{ArchiveSettings, KeySources, Retention, StoreAccess, check_url};

/// Of weeks and of months.
const POINTS_MAX: u64 = 1200;
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Settings that also serve to read the archives of other clusters.
const ACCESS_SETTINGS: [&str; 4] =
    ["archive-options-file", "archive-key-file", "archive-kms-socket", "archive-scratch-dir"];
/// An empty value is an error, from any source. A template with an unset variable would give a plain archive.
pub(super) const KEY_SETTINGS: [&str; 2] = ["archive-key-file", "archive-kms-socket"];

pub(super) fn access(reader: &FlagReader<'_>, data_dir: &Path) -> Result<StoreAccess, ConfigError> {
    let path = |name| reader.read(name, "", |text| Ok((!text.is_empty()).then(|| PathBuf::from(text))));
    let [options_file, key_file, kms_socket, scratch_dir] = ACCESS_SETTINGS.map(path);
    let scratch_dir = scratch_dir?.unwrap_or(StoreAccess::new(data_dir).scratch_dir);
    let is_empty = |name: &&str| reader.sources.get(name).is_some_and(|given| given.text.trim().is_empty());
    if let Some(name) = KEY_SETTINGS.into_iter().find(is_empty) {
        return Err(ConfigError::Conflict(format!("--{name} is empty; name a file, or remove the setting")));
    }
    let keys = KeySources { file: key_file?, kms_socket: kms_socket? };
    Ok(StoreAccess { options_file: options_file?, keys, scratch_dir })
}

/// `None` without `--archive-url`.
pub(super) fn settings(reader: &FlagReader<'_>, data_dir: &Path) -> Result<Option<ArchiveSettings>, ConfigError> {
    let given = reader.sources.get("archive-url").map(|given| &given.text).filter(|text| !text.trim().is_empty());
    // Without the text, which may contain credentials.
    let invalid = |expected| ConfigError::Conflict(format!("invalid --archive-url: expected {expected}"));
    let Some(url) = given.map(|text| check_url(text)).transpose().map_err(invalid)? else {
        let mut given = SETTINGS.iter().filter(|it| is_about_archive(it) && reader.sources.get(it.name).is_some());
        return match given.find(|setting| setting.name != "archive-url" && !ACCESS_SETTINGS.contains(&setting.name)) {
            // An empty URL switches the archive off.
            Some(setting) if reader.sources.get("archive-url").is_none() => {
                Err(ConfigError::Conflict(format!("--{} needs --archive-url", setting.name)))
            }
            _ => Ok(None),
        };
    };
    let period = |name| reader.sources.get(name).map(|given| reader.parse(name, given, period)).transpose();
    let default = ArchiveSettings::new(access(reader, data_dir)?.location(&url));
    Ok(Some(ArchiveSettings {
        base_interval: period("archive-base-interval")?.unwrap_or(default.base_interval),
        drill_interval: period("drill-schedule")?,
        log_bytes_max: reader.bytes("archive-max-log-bytes", default.log_bytes_max, 1, u64::MAX)?,
        retention: Retention {
            history: period("archive-retention")?.unwrap_or(default.retention.history),
            weeks: reader.number("archive-keep-weekly", default.retention.weeks, 0, POINTS_MAX)?,
            months: reader.number("archive-keep-monthly", default.retention.months, 0, POINTS_MAX)?,
            ..default.retention
        },
        ..default
    }))
}

/// A duration of at least a second, also in days.
fn period(text: &str) -> Result<Duration, InvalidValue> {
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
