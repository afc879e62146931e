//! Checks the files of an open database for damage that RocksDB would notice only at the next start.
//!
//! RocksDB never reads its manifest again while it is open, and takes one that is cut short for the result of a crash.
//! It only appends to a manifest, so what was read of it once must stay as it is. A damaged one is written again from
//! memory, which needs no other member.

use std::ffi::{CStr, CString};
use std::fs;
use std::io;
use std::path::Path;

use librocksdb_sys as ffi;
use parking_lot::Mutex;
use rocksdb::{AsRawPtr as _, DB, LiveFile};

use super::options::MANIFEST_BYTES;
use super::{RocksEngine, engine_error};
use crate::storage::{Batch, Column, Engine as _, EngineError};

/// RocksDB's default for how much a manifest may grow beyond its live part.
const MANIFEST_GROWTH_PERCENT: u32 = 500;

impl RocksEngine {
    pub(super) fn check_manifest(&self) -> Result<(), EngineError> {
        self.repairing_manifest(|| self.manifest.check(&self.dir))
    }

    /// Replaces the manifest if `check` finds it damaged, and checks again.
    pub(super) fn repairing_manifest(&self, check: impl Fn() -> Result<(), EngineError>) -> Result<(), EngineError> {
        let detail = match check() {
            Err(EngineError::Corrupt { detail }) => detail,
            checked => return checked,
        };
        if let Err(error) = self.replace_manifest().and_then(|()| check()) {
            return Err(EngineError::Corrupt { detail: format!("{detail}; rewrite failed: {error}") });
        }
        let doc = "docs/runbooks/corruption.md#state";
        tracing::warn!(event = "repair", detail, doc, "manifest rewritten from memory");
        Ok(())
    }

    /// RocksDB has no call for this, but begins a new manifest at the next flush if the old one is above its limit.
    fn replace_manifest(&self) -> Result<(), EngineError> {
        check_tables(&self.db, &self.dir)?;
        // A flush needs a change. No row has this key.
        let mut change = Batch::default();
        change.delete(Column::Meta, "");
        set_manifest_limit(&self.db, 0, 0);
        let flushed = self.write(change).and_then(|()| self.flush());
        set_manifest_limit(&self.db, MANIFEST_BYTES, MANIFEST_GROWTH_PERCENT);
        flushed
    }
}

/// Only the C API has this. It can fail only to save the options in a file, which nothing reads.
#[allow(unsafe_code)]
fn set_manifest_limit(db: &DB, bytes: usize, growth_percent: u32) {
    let names = [c"max_manifest_file_size".as_ptr(), c"max_manifest_space_amp_pct".as_ptr()];
    let values = [bytes.to_string(), growth_percent.to_string()].map(|text| CString::new(text).unwrap_or_default());
    let (pointers, mut error) = (values.each_ref().map(|value| value.as_ptr()), std::ptr::null_mut());
    // SAFETY: `db` and both arrays of two C strings outlive the call. RocksDB leaves `error` null, or sets it to memory
    // on its heap, which is freed once.
    unsafe {
        ffi::rocksdb_set_db_options(db.as_raw_ptr(), 2, names.as_ptr(), pointers.as_ptr(), &mut error);
        ffi::rocksdb_free(error.cast());
    }
}

/// The manifest as it was last read.
#[derive(Default)]
pub(super) struct KnownManifest(Mutex<Contents>);

#[derive(Default)]
struct Contents {
    name: String,
    length: usize,
    crc: u32,
}

impl KnownManifest {
    /// Fails if the manifest has lost or changed bytes. Otherwise it records those that were appended.
    fn check(&self, dir: &Path) -> Result<(), EngineError> {
        let mut known = self.0.lock();
        // Twice, because RocksDB may replace the manifest meanwhile.
        let (name, bytes) = read_manifest(dir).or_else(|_| read_manifest(dir))?;
        if name == known.name && bytes.get(..known.length).map(crc32fast::hash) != Some(known.crc) {
            let path = dir.join(name);
            let detail = format!("{}: its first {} bytes were cut or changed", path.display(), known.length);
            return Err(EngineError::Corrupt { detail });
        }
        *known = Contents { name, length: bytes.len(), crc: crc32fast::hash(&bytes) };
        Ok(())
    }

    /// Call it after RocksDB has written to the manifest. The next check reports an error.
    pub fn update(&self, dir: &Path) {
        let _unchanged = self.check(dir);
    }
}

/// Name and content of the manifest that `CURRENT` names.
fn read_manifest(dir: &Path) -> Result<(String, Vec<u8>), EngineError> {
    let read = |path: &Path| fs::read(path).map_err(|error| file_error(path, &error));
    let current = dir.join("CURRENT");
    let text = String::from_utf8(read(&current)?).unwrap_or_default();
    let is_manifest = |name: &&str| name.strip_prefix("MANIFEST-").is_some_and(|number| number.parse::<u64>().is_ok());
    let Some(name) = text.strip_suffix('\n').filter(is_manifest) else {
        return Err(EngineError::Corrupt { detail: format!("{} names no manifest", current.display()) });
    };
    Ok((name.to_owned(), read(&dir.join(name))?))
}

#[allow(unsafe_code)]
pub(super) fn verify_file_checksums(db: &DB) -> Result<(), String> {
    let mut error = std::ptr::null_mut();
    // SAFETY: `db` is open for the whole block. RocksDB leaves `error` null or sets it to a C string on its heap, which
    // is read once and freed once.
    unsafe {
        ffi::rocksdb_verify_file_checksums(db.as_raw_ptr(), &mut error);
        if error.is_null() {
            return Ok(());
        }
        let message = CStr::from_ptr(error).to_string_lossy().into_owned();
        ffi::rocksdb_free(error.cast());
        Err(message)
    }
}

/// Fails if a table is missing, or has another length than it was written with.
pub(super) fn check_tables(db: &DB, dir: &Path) -> Result<(), EngineError> {
    let tables = || db.live_files().map_err(|error| engine_error(error, dir));
    for table in tables()? {
        // A compaction may have removed it meanwhile.
        if let Err(error) = check_table(&table, dir)
            && tables()?.iter().any(|live| live.name == table.name)
        {
            return Err(error);
        }
    }
    Ok(())
}

fn check_table(table: &LiveFile, dir: &Path) -> Result<(), EngineError> {
    let path = dir.join(table.name.trim_start_matches('/'));
    let length = fs::metadata(&path).map_err(|error| file_error(&path, &error))?.len();
    if length == table.size as u64 {
        return Ok(());
    }
    Err(EngineError::Corrupt { detail: format!("{} has {length} bytes, not {}", path.display(), table.size) })
}

fn file_error(path: &Path, error: &io::Error) -> EngineError {
    match error.kind() {
        io::ErrorKind::NotFound => EngineError::Corrupt { detail: format!("{} is missing", path.display()) },
        kind => EngineError::Io(io::Error::new(kind, format!("{}: {error}", path.display()))),
    }
}
