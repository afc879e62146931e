//! Parses the priority and the staleness bound of a request from metadata.

use std::ops::RangeInclusive;
use std::time::Duration;

use holdfast_base::types::Priority;
use holdfast_proto::metadata::{MAX_STALENESS_MS, PRIORITY};
use tonic::Status;
use tonic::metadata::MetadataMap;

const STALENESS_MS_MAX: u64 = 24 * 3600 * 1000;

pub fn priority(metadata: &MetadataMap) -> Result<Option<Priority>, Status> {
    let Some(name) = metadata.get(PRIORITY) else { return Ok(None) };
    Priority::from_name(name.as_encoded_bytes()).map(Some).ok_or_else(|| invalid(PRIORITY, "p0, p1 or p2"))
}

pub fn staleness_max(metadata: &MetadataMap) -> Result<Option<Duration>, Status> {
    Ok(number(metadata, MAX_STALENESS_MS, 0..=u64::MAX)?.map(|ms| Duration::from_millis(ms.min(STALENESS_MS_MAX))))
}

pub(super) fn number(
    metadata: &MetadataMap,
    name: &'static str,
    valid: RangeInclusive<u64>,
) -> Result<Option<u64>, Status> {
    let Some(text) = metadata.get(name) else { return Ok(None) };
    match text.to_str().ok().and_then(|text| text.parse().ok()) {
        Some(number) if valid.contains(&number) => Ok(Some(number)),
        Some(_) | None => Err(invalid(name, &format!("a number from {} to {}", valid.start(), valid.end()))),
    }
}

pub(super) fn invalid(name: &str, expected: &str) -> Status {
    Status::invalid_argument(format!("holdfast: invalid metadata {name}: need {expected}"))
}
