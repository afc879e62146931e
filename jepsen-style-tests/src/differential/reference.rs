//! Selects the etcds to compare with.

use std::path::PathBuf;

use crate::bench::{etcd_version, etcds, numbers};

/// The release that Holdfast matches in all details.
const RELEASE: &str = "3.5.";

/// `HOLDFAST_DIFF_ETCD`, or else the first 3.5 found.
pub fn reference() -> Result<PathBuf, String> {
    if let Some(named) = std::env::var_os("HOLDFAST_DIFF_ETCD") {
        let named = PathBuf::from(named);
        return match etcd_version(&named) {
            Some(_) => Ok(named),
            None => Err(format!("HOLDFAST_DIFF_ETCD is not an etcd: {}", named.display())),
        };
    }
    let etcds = etcds();
    let versions: Vec<&str> = etcds.iter().map(|(version, _)| version.as_str()).collect();
    let found = if versions.is_empty() { "none".to_owned() } else { versions.join(", ") };
    let not_found = format!("etcd 3.5 not found (found: {found}); run `make peers`, or set HOLDFAST_DIFF_ETCD");
    etcds.into_iter().find(|(version, _)| version.starts_with(RELEASE)).map(|(_, program)| program).ok_or(not_found)
}

/// The newest installed etcd, such as from `make peers`, if its release is later than that of [`reference()`].
pub fn newest_etcd() -> Option<PathBuf> {
    let (version, program) = etcds().into_iter().max_by_key(|(version, _)| numbers(version))?;
    (numbers(&version) > numbers(RELEASE) && !version.starts_with(RELEASE)).then_some(program)
}
