//! Raises the feature level of the cluster. See `types/feature_level.rs`.

use holdfast_base::types::{FeatureLevel, MemberId, UnsupportedLevel};
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::log::{FeatureLevelRaised, RaiseFeatureLevel};
use holdfast_proto::peer::MemberInfo;

use super::command::error::CommandError;
use super::meta;
use crate::mvcc::Overlay;
use crate::storage::{Column, View, feature_level, feature_level_row};

/// Raises the level if every member, learners included, has published that it supports it. `supported` is that of this
/// member, which may have returned to an earlier version since: then it must stop.
pub(super) fn raise(
    overlay: &mut Overlay<'_>,
    supported: FeatureLevel,
    request: &RaiseFeatureLevel,
) -> Result<FeatureLevelRaised, CommandError> {
    let before = feature_level(overlay)?;
    let level = FeatureLevel(request.level);
    if level <= before || (request.is_initial && before > FeatureLevel::FIRST) {
        return Ok(FeatureLevelRaised { level_before: before.0, level: before.0 });
    }
    // An initial member that lacks the level is stopped when it starts.
    check_some_members(overlay, level, |member| !request.is_initial || !member.client_urls.is_empty())?;
    UnsupportedLevel::check(level, supported, &request.version)?;
    let (key, value) = feature_level_row(level, &request.version);
    overlay.put(Column::Meta, key, value);
    Ok(FeatureLevelRaised { level_before: before.0, level: level.0 })
}

/// Rejects a level that a member does not support.
pub(super) fn check_members(view: &dyn View, level: FeatureLevel) -> Result<(), CommandError> {
    check_some_members(view, level, |_| true)
}

fn check_some_members(
    view: &dyn View,
    level: FeatureLevel,
    is_checked: impl Fn(&MemberInfo) -> bool,
) -> Result<(), CommandError> {
    let mut members = meta::membership(view)?.map(|(_, membership)| membership.members).unwrap_or_default();
    members.retain(is_checked);
    let lacking: Vec<String> =
        members.iter().filter(|member| member.feature_level < level.0).map(describe_member).collect();
    if lacking.is_empty() {
        return Ok(());
    }
    let detail = format!("level {level}: {}; upgrade and start them, or remove them", lacking.join(", "));
    Err(CommandError::rejected(Reason::FeatureLevelUnsupported, detail))
}

fn describe_member(member: &MemberInfo) -> String {
    let (id, name) = (MemberId(member.id), &member.name);
    match member.feature_level {
        0 => format!("{name} ({id}) has not started"),
        supported => format!("{name} ({id}) supports {supported}"),
    }
}
