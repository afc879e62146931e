//! Reads bbolt databases. `bbolt_writer.rs` documents the format.
//!
//! The file is untrusted: numbers are checked against its length, keys must ascend, the depth is limited, and no page
//! or value is used twice. Errors name the corrupt page. Memory holds one page per level of a tree.

use std::io;
use std::sync::Arc;

use holdfast_base::env::DiskFile;

use super::bbolt_writer::{BRANCH, BUCKET, ELEMENT_BYTES, HEADER_BYTES, LEAF, MAGIC, META, META_BYTES, VERSION, fnv1a};

/// bbolt uses the memory page size of the writing machine.
const PAGE_SIZES: [u64; 8] = [4096, 8192, 16_384, 32_768, 65_536, 1024, 2048, 512];
/// Sufficient, because a branch has at least two children.
const DEPTH_MAX: usize = 48;
/// Maximum size of a page with its overflow pages, for one large value and its neighbors.
const RUN_BYTES_MAX: u64 = 1024 * 1024 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum BoltError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("not an etcd database: no valid meta page")]
    NotBolt,
    #[error("database truncated: {found} of {expected} bytes")]
    Truncated { expected: u64, found: u64 },
    #[error("page corrupt: {page}, {what}")]
    Corrupt { page: u64, what: &'static str },
}

#[derive(Debug)]
pub struct BoltFile {
    file: Arc<dyn DiskFile>,
    page_bytes: u64,
    pages: u64,
    /// The root bucket.
    root: u64,
}

pub type Visit<'f, E> = dyn FnMut(&[u8], &[u8]) -> Result<(), E> + 'f;
type VisitElement<'f, E> = dyn FnMut(Element<'_>) -> Result<(), E> + 'f;

#[derive(Clone, Debug)]
pub enum BucketRoot {
    Page(u64),
    /// Small buckets are part of the parent's page.
    Inline(Vec<u8>),
}

struct Element<'a> {
    flags: u32,
    key: &'a [u8],
    value: &'a [u8],
}

struct MetaPage {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

impl BoltFile {
    /// Without the digest after the database.
    pub fn open(file: Arc<dyn DiskFile>, bytes: u64) -> Result<Self, BoltError> {
        let first = meta_at(file.as_ref(), 0, bytes)?;
        let offsets = first.as_ref().map_or_else(|| PAGE_SIZES.to_vec(), |first| vec![first.page_bytes]);
        let mut newest = first;
        for offset in offsets {
            let Some(second) = meta_at(file.as_ref(), offset, bytes)? else { continue };
            if second.page_bytes == offset && newest.as_ref().is_none_or(|meta| meta.transaction < second.transaction) {
                newest = Some(second);
            }
        }
        let meta = newest.ok_or(BoltError::NotBolt)?;
        let expected = meta.pages.saturating_mul(meta.page_bytes);
        if expected > bytes {
            return Err(BoltError::Truncated { expected, found: bytes });
        }
        Ok(Self { file, page_bytes: meta.page_bytes, pages: meta.pages, root: meta.root })
    }

    /// Without the digest after the database.
    pub fn bytes(&self) -> u64 {
        self.pages * self.page_bytes
    }

    /// Sorted by name.
    pub fn buckets(&self) -> Result<Vec<(Vec<u8>, BucketRoot)>, BoltError> {
        let mut found = Vec::new();
        self.walk::<BoltError>(&BucketRoot::Page(self.root), &[], &mut |element| {
            let damaged = |what| BoltError::Corrupt { page: self.root, what };
            if element.flags & BUCKET == 0 {
                return Err(damaged("entry is not a bucket"));
            }
            let (top, rest) = element.value.split_first_chunk().ok_or_else(|| damaged("bucket without root"))?;
            let rest = rest.get(8..).ok_or_else(|| damaged("bucket without root"))?;
            let top = match u64::from_le_bytes(*top) {
                0 => BucketRoot::Inline(rest.to_vec()),
                page => BucketRoot::Page(page),
            };
            found.push((element.key.to_vec(), top));
            Ok(())
        })?;
        Ok(found)
    }

    /// Sorted by key.
    pub fn entries<E: From<BoltError>>(&self, top: &BucketRoot, visit: &mut Visit<'_, E>) -> Result<(), E> {
        self.entries_from(top, &[], visit)
    }

    pub fn entries_from<E: From<BoltError>>(
        &self,
        top: &BucketRoot,
        from: &[u8],
        visit: &mut Visit<'_, E>,
    ) -> Result<(), E> {
        self.walk(top, from, &mut |element| if element.key < from { Ok(()) } else { visit(element.key, element.value) })
    }

    /// Skips the pages whose keys are all before `from`.
    fn walk<E: From<BoltError>>(
        &self,
        top: &BucketRoot,
        from: &[u8],
        visit: &mut VisitElement<'_, E>,
    ) -> Result<(), E> {
        let mut last: Option<Vec<u8>> = None;
        let mut ascending = |page: u64, element: Element<'_>| {
            if last.as_ref().is_some_and(|last| last.as_slice() >= element.key) {
                return Err(BoltError::Corrupt { page, what: "keys not ascending" }.into());
            }
            last = Some(element.key.to_vec());
            visit(element)
        };
        match top {
            BucketRoot::Page(page) => self.walk_page((*page, from), DEPTH_MAX, &mut self.bytes(), &mut ascending),
            BucketRoot::Inline(page) => elements(0, page, &mut ascending),
        }
    }

    fn walk_page<E: From<BoltError>>(
        &self,
        (page, from): (u64, &[u8]),
        depth_left: usize,
        bytes_left: &mut u64,
        visit: &mut dyn FnMut(u64, Element<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        if depth_left == 0 {
            return Err(BoltError::Corrupt { page, what: "tree too deep" }.into());
        }
        let bytes = self.page(page)?;
        // Branches that share their children would make a small file take for ever.
        let reused = BoltError::Corrupt { page, what: "tree larger than the file" };
        *bytes_left = bytes_left.checked_sub(bytes.len() as u64).ok_or(reused)?;
        match u16_at(&bytes, 8) {
            Some(LEAF) => elements(page, &bytes, visit),
            Some(BRANCH) => {
                for child in children(page, &bytes, from)? {
                    self.walk_page((child, from), depth_left - 1, bytes_left, visit)?;
                }
                Ok(())
            }
            _ => Err(BoltError::Corrupt { page, what: "neither branch nor leaf" }.into()),
        }
    }

    /// With overflow pages.
    fn page(&self, page: u64) -> Result<Vec<u8>, BoltError> {
        let damaged = |what| BoltError::Corrupt { page, what };
        if page < 2 || page >= self.pages {
            return Err(damaged("no such page"));
        }
        let mut head = [0; HEADER_BYTES];
        self.file.read_exact_at(&mut head, page * self.page_bytes)?;
        if u64_at(&head, 0) != Some(page) {
            return Err(damaged("page ID mismatch"));
        }
        let run = 1 + u64::from(u32_at(&head, 12).unwrap_or(u32::MAX));
        if run > self.pages - page || run * self.page_bytes > RUN_BYTES_MAX {
            return Err(damaged("longer than the file"));
        }
        let length = usize::try_from(run * self.page_bytes).map_err(|_| damaged("longer than the file"))?;
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, page * self.page_bytes)?;
        Ok(bytes)
    }
}

/// `None` if missing or corrupt.
fn meta_at(file: &dyn DiskFile, offset: u64, bytes: u64) -> Result<Option<MetaPage>, BoltError> {
    let mut page = [0; HEADER_BYTES + META_BYTES];
    if offset + page.len() as u64 > bytes {
        return Ok(None);
    }
    file.read_exact_at(&mut page, offset)?;
    let meta = &page[HEADER_BYTES..];
    let (summed, sum) = meta.split_at(META_BYTES - 8);
    let has_magic = u16_at(&page, 8) == Some(META)
        && u32_at(meta, 0) == Some(MAGIC)
        && u32_at(meta, 4) == Some(VERSION)
        && u64_at(sum, 0) == Some(fnv1a(summed));
    let page_bytes = u64::from(u32_at(meta, 8).unwrap_or(0));
    if !has_magic || !PAGE_SIZES.contains(&page_bytes) {
        return Ok(None);
    }
    let number = |at: usize| u64_at(meta, at).unwrap_or(0);
    Ok(Some(MetaPage { page_bytes, root: number(16), pages: number(40), transaction: number(48) }))
}

fn elements<E: From<BoltError>>(
    page: u64,
    bytes: &[u8],
    visit: &mut dyn FnMut(u64, Element<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let damaged = || BoltError::Corrupt { page, what: "entry beyond end of page" };
    let count = usize::from(u16_at(bytes, 10).ok_or_else(damaged)?);
    let mut end = 0;
    for at in (0..count).map(|number| HEADER_BYTES + number * ELEMENT_BYTES) {
        let field = |offset: usize| u32_at(bytes, at + offset).map(|field| field as usize).ok_or_else(damaged);
        let key = at + field(4)?;
        if key < end {
            return Err(BoltError::Corrupt { page, what: "entries overlap" }.into());
        }
        let value = key + field(8)?;
        end = value + field(12)?;
        let element = Element {
            flags: u32_at(bytes, at).ok_or_else(damaged)?,
            key: bytes.get(key..value).ok_or_else(damaged)?,
            value: bytes.get(value..end).ok_or_else(damaged)?,
        };
        visit(page, element)?;
    }
    Ok(())
}

/// From the one that would have the key `from`.
fn children(page: u64, bytes: &[u8], from: &[u8]) -> Result<Vec<u64>, BoltError> {
    let damaged = || BoltError::Corrupt { page, what: "child beyond end of page" };
    let (count, mut children) = (usize::from(u16_at(bytes, 10).ok_or_else(damaged)?), Vec::new());
    for at in (0..count).map(|number| HEADER_BYTES + number * ELEMENT_BYTES) {
        let first_key = || bytes.get(at + u32_at(bytes, at)? as usize..)?.get(..u32_at(bytes, at + 4)? as usize);
        if !from.is_empty() && first_key().ok_or_else(damaged)? <= from {
            children.clear();
        }
        children.push(u64_at(bytes, at + 8).ok_or_else(damaged)?);
    }
    Ok(children)
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use holdfast_base::env::{Disk as _, FaultyDisk, OpenMode};

    use super::*;
    use crate::etcd_snapshot::bbolt_writer::{PAGE_BYTES, meta_pages};

    /// The error of a walk over a tree with these pages, numbered from 2. Each has its flags, and its elements.
    fn error_of(pages: &[(u16, Vec<[u32; 4]>)]) -> String {
        let mut bytes = meta_pages(2, 2 + pages.len() as u64).to_vec();
        for ((flags, elements), id) in pages.iter().zip(2_u64..) {
            bytes.resize(id as usize * PAGE_BYTES, 0);
            bytes
                .extend([&id.to_le_bytes()[..], &flags.to_le_bytes(), &[elements.len() as u8, 0, 0, 0, 0, 0]].concat());
            bytes.extend(elements.iter().flatten().flat_map(|field| field.to_le_bytes()));
        }
        bytes.resize((2 + pages.len()) * PAGE_BYTES, 0);
        let file = FaultyDisk::new(1).open(Path::new("/db"), OpenMode::CreateNew).unwrap();
        file.write_all_at(&bytes, 0).unwrap();
        let bolt = BoltFile::open(file, bytes.len() as u64).unwrap();
        bolt.entries::<BoltError>(&BucketRoot::Page(2), &mut |_, _| Ok(())).unwrap_err().to_string()
    }

    #[test]
    fn small_file_cannot_describe_a_large_tree() {
        let branches = (3..13).map(|child| (BRANCH, vec![[0, 0, child, 0]; 2]));
        let shared_children: Vec<_> = branches.chain([(LEAF, Vec::new())]).collect();
        assert!(error_of(&shared_children).contains("tree larger than the file"));
        // Keys of one and two zeros, with the same value.
        assert!(error_of(&[(LEAF, vec![[0, 101, 1, 1000], [0, 84, 2, 1000]])]).contains("entries overlap"));
    }
}
