//! Settings of roles and zones.

use std::time::Duration;

use holdfast_base::types::MemberRole;

use super::resolve::FlagReader;
use super::{ConfigError, values};
use crate::member::Placement;

/// A shorter delay would replace members that only restart.
const STANDBY_DELAY_MIN: Duration = Duration::from_secs(5);

pub(super) fn role(reader: &FlagReader<'_>) -> Result<MemberRole, ConfigError> {
    reader.read("role", MemberRole::Data.name(), |text| {
        let role = MemberRole::ALL.into_iter().find(|role| role.name() == text);
        role.map_or_else(|| values::expected("data, witness, standby or read-replica"), Ok)
    })
}

pub(super) fn placement(reader: &FlagReader<'_>) -> Result<Placement, ConfigError> {
    let zones =
        |text: &str| Ok(text.split(',').map(str::trim).filter(|it| !it.is_empty()).map(str::to_owned).collect());
    let delay = |text: &str| match values::duration(text)? {
        delay if delay >= STANDBY_DELAY_MIN => Ok(delay),
        _ => values::expected("at least 5s, and longer than a restart of the machine"),
    };
    let default_delay = format!("{}s", Placement::default().standby_delay.as_secs());
    Ok(Placement {
        leader_zones: reader.read("preferred-leader-zones", "", zones)?,
        standby_delay: reader.read("standby-delay", &default_delay, delay)?,
    })
}
