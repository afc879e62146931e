//! A new cgroup, of version 1 or 2, below the directory that `HOLDFAST_TEST_CGROUP` names.

use std::fmt::Display;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use tempfile::Builder;

/// Removed when dropped, after its processes have ended.
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// `Err` describes why this machine does not support it.
    pub fn create() -> Result<Self, String> {
        let parent = std::env::var_os("HOLDFAST_TEST_CGROUP").ok_or("HOLDFAST_TEST_CGROUP is not set")?;
        let folder = Builder::new().prefix("holdfast-test-").tempdir_in(parent).map_err(|error| error.to_string())?;
        Ok(Self(folder.keep()))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Fails if the cgroup lacks the file, as it does without that file's controller.
    pub fn set(&self, file: &str, value: impl Display) -> Result<(), String> {
        let path = self.0.join(file);
        let file = std::fs::OpenOptions::new().write(true).open(&path);
        let written = file.and_then(|mut file| file.write_all(value.to_string().as_bytes()));
        written.map_err(|error| format!("{}: {error}", path.display()))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _still_in_use = std::fs::remove_dir(&self.0);
    }
}
