//! Checkpoints: links to the table files, and a copy of RocksDB's manifest.

use std::fs;
use std::io;
use std::path::Path;

use rocksdb::{
    BlockBasedOptions, ColumnFamilyDescriptor, DB, DEFAULT_COLUMN_FAMILY_NAME, IteratorMode, Options,
    checkpoint::Checkpoint as RocksCheckpoint,
};

use super::engine_error;
use crate::storage::{Checkpoint, CheckpointFile, Column, EngineError, MetaRows};

/// Enough for a few table files of the smallest column.
const OPEN_FILES_MAX: i32 = 32;

/// Flushes all columns at one batch, and links the files. Writers wait only while RocksDB switches the memtables.
pub(super) fn create(db: &DB, dir: &Path) -> Result<Checkpoint, EngineError> {
    if dir.try_exists()? {
        let exists = format!("{} already exists", dir.display());
        return Err(EngineError::Io(io::Error::new(io::ErrorKind::AlreadyExists, exists)));
    }
    // Writes to a temporary directory, renames and syncs it.
    let checkpoint = RocksCheckpoint::new(db).map_err(|error| engine_error(error, dir))?;
    checkpoint.create_checkpoint(dir).map_err(|error| engine_error(error, dir))?;
    let files = list(dir).map_err(|error| EngineError::from_io(error, dir))?;
    Ok(Checkpoint { files, meta: read_meta(dir).map_err(|error| engine_error(error, dir))? })
}

fn list(dir: &Path) -> io::Result<Vec<CheckpointFile>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_shared = name.ends_with(".sst");
        files.push(CheckpointFile { name, length: entry.metadata()?.len(), is_shared });
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

/// Reads the column Meta of a checkpoint. Opened read-only, RocksDB changes and creates no files.
fn read_meta(dir: &Path) -> Result<MetaRows, rocksdb::Error> {
    let mut blocks = BlockBasedOptions::default();
    blocks.disable_cache();
    let mut options = Options::default();
    options.set_block_based_table_factory(&blocks);
    options.set_max_open_files(OPEN_FILES_MAX);
    let families = [DEFAULT_COLUMN_FAMILY_NAME, Column::Meta.name()]
        .map(|name| ColumnFamilyDescriptor::new(name, options.clone()));
    let db = DB::open_cf_descriptors_read_only(&options, dir, families, false)?;
    let family = db.cf_handle(Column::Meta.name()).expect("it was opened with this column");
    let rows =
        db.iterator_cf(family, IteratorMode::Start).map(|row| row.map(|(key, value)| (key.into(), value.into())));
    Ok(MetaRows::new(rows.collect::<Result<_, _>>()?))
}
