//! Reads the settings of this machine, at a start and again for a check.

use std::collections::BTreeMap;
use std::path::Path;

use holdfast_base::env::{RealDisk, read_file};

use super::{CompatMode, Config, ConfigError, Sources, resolve};
use crate::node::has_data;

/// Maximum size of a configuration file, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Reads the file, if there is one, and resolves the configuration.
pub fn configure<N: AsRef<str>>(
    compat_mode: CompatMode,
    flags: &[(N, String)],
    environment: &BTreeMap<String, String>,
    path: Option<&Path>,
) -> Result<Config, ConfigError> {
    let file = match path {
        Some(path) => Some((path, read(path)?)),
        None => None,
    };
    let file = file.as_ref().map(|(path, contents)| (*path, contents.as_str()));
    resolve(&Sources::gather(compat_mode, flags, environment, file)?, |data_dir| has_data(&RealDisk, data_dir))
}

/// What a restart would get: the same flags and environment, and the file as it is now.
pub fn configure_again(sources: &Sources) -> Result<Config, ConfigError> {
    let sources = match sources.file() {
        Some(path) => sources.with_file_contents(&read(path)?)?,
        None => sources.clone(),
    };
    resolve(&sources, |data_dir| has_data(&RealDisk, data_dir))
}

fn read(path: &Path) -> Result<String, ConfigError> {
    let unreadable = |detail: String| ConfigError::File { path: path.to_owned(), detail };
    let bytes = read_file(&RealDisk, path, FILE_BYTES_MAX + 1)
        .map_err(|error| unreadable(format!("configuration file unreadable: {error}")))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(unreadable(format!("configuration file too large: more than {FILE_BYTES_MAX} bytes")));
    }
    holdfast_proto::text::decode(&bytes).map_err(unreadable)
}
