//! Writes bbolt pages, the format of etcd's database: a B+ tree per bucket, and one for the root bucket. Files never
//! change, so free lists and transactions are not needed.
//!
//! ```text
//! page 0, 1   meta: magic, version, page size, page of the root bucket, page of the free list, number of pages,
//!             transaction ID, FNV-1a of all that
//! page 2      the free list, empty
//! any other   header: id u64 | flags u16 | elements u16 | overflow pages u32
//!   leaf      elements: flags u32 | key offset u32 | key length u32 | value length u32; then keys and values
//!   branch    elements: key offset u32 | key length u32 | page u64; then keys
//! ```
//!
//! Little-endian. Offsets are relative to the element. With overflow pages, leaves are large and few.

use bytes::{BufMut, BytesMut};

pub const PAGE_BYTES: usize = 4096;
/// A single element may exceed it.
pub const LEAF_BYTES: usize = 256 * 1024;
const BRANCH_BYTES: usize = 64 * 1024;
pub const HEADER_BYTES: usize = 16;
pub const ELEMENT_BYTES: usize = 16;
const ELEMENTS_MAX: usize = 0xFFF0;

pub const MAGIC: u32 = 0xED0C_DAED;
pub const VERSION: u32 = 2;
const FREE_LIST_PAGE: u64 = 2;
/// After the meta pages and the free list.
pub const FIRST_PAGE: u64 = 3;

pub const BRANCH: u16 = 0x01;
pub const LEAF: u16 = 0x02;
pub const META: u16 = 0x04;
const FREE_LIST: u16 = 0x10;
/// The value is a bucket.
pub const BUCKET: u32 = 1;
/// Including the checksum.
pub const META_BYTES: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BboltEntry {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

/// A page with its first key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Child {
    pub first: Vec<u8>,
    pub page: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct LeafSize {
    elements: usize,
    bytes: usize,
}

impl LeafSize {
    /// The first element always fits.
    pub fn has_space(&self, key_bytes: usize, value_bytes: usize) -> bool {
        let with = HEADER_BYTES + self.bytes + ELEMENT_BYTES + key_bytes + value_bytes;
        self.elements == 0 || (with <= LEAF_BYTES && self.elements < ELEMENTS_MAX)
    }

    pub fn add(&mut self, key_bytes: usize, value_bytes: usize) {
        self.elements += 1;
        self.bytes += ELEMENT_BYTES + key_bytes + value_bytes;
    }

    pub fn pages(&self) -> u64 {
        pages_of(HEADER_BYTES + self.bytes)
    }
}

fn pages_of(bytes: usize) -> u64 {
    bytes.div_ceil(PAGE_BYTES) as u64
}

fn header(page: &mut BytesMut, id: u64, flags: u16, elements: usize, bytes: usize) {
    page.put_u64_le(id);
    page.put_u16_le(flags);
    page.put_u16_le(u16::try_from(elements).expect("elements are counted before a page is written"));
    page.put_u32_le(u32_of(pages_of(bytes) as usize - 1));
}

/// Far below 4 GiB, as requests are.
fn u32_of(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a page holds at most one large request")
}

fn padded(mut page: BytesMut) -> BytesMut {
    let whole = pages_of(page.len()) as usize * PAGE_BYTES;
    page.resize(whole, 0);
    page
}

pub fn leaf(id: u64, entries: &[BboltEntry]) -> BytesMut {
    leaf_of(id, entries, 0)
}

fn leaf_of(id: u64, entries: &[BboltEntry], flags: u32) -> BytesMut {
    let data: usize = entries.iter().map(|entry| entry.key.len() + entry.value.len()).sum();
    let bytes = HEADER_BYTES + entries.len() * ELEMENT_BYTES + data;
    let mut page = BytesMut::with_capacity(bytes + PAGE_BYTES);
    header(&mut page, id, LEAF, entries.len(), bytes);
    let mut behind = 0;
    for (at, entry) in entries.iter().enumerate() {
        page.put_u32_le(flags);
        page.put_u32_le(u32_of((entries.len() - at) * ELEMENT_BYTES + behind));
        page.put_u32_le(u32_of(entry.key.len()));
        page.put_u32_le(u32_of(entry.value.len()));
        behind += entry.key.len() + entry.value.len();
    }
    for entry in entries {
        page.put_slice(&entry.key);
        page.put_slice(&entry.value);
    }
    padded(page)
}

fn branch(id: u64, children: &[Child]) -> BytesMut {
    let bytes = HEADER_BYTES + children.iter().map(|child| ELEMENT_BYTES + child.first.len()).sum::<usize>();
    let mut page = BytesMut::with_capacity(bytes + PAGE_BYTES);
    header(&mut page, id, BRANCH, children.len(), bytes);
    let mut behind = 0;
    for (at, child) in children.iter().enumerate() {
        page.put_u32_le(u32_of((children.len() - at) * ELEMENT_BYTES + behind));
        page.put_u32_le(u32_of(child.first.len()));
        page.put_u64_le(child.page);
        behind += child.first.len();
    }
    for child in children {
        page.put_slice(&child.first);
    }
    padded(page)
}

/// The branch pages above `children`, with IDs from `next` on, and the root page.
pub fn branches(mut children: Vec<Child>, mut next: u64) -> (u64, BytesMut) {
    let mut pages = BytesMut::new();
    while children.len() > 1 {
        let mut above = Vec::new();
        let mut rest = children.as_slice();
        while !rest.is_empty() {
            let (group, left) = rest.split_at(branch_fanout(rest));
            let page = branch(next, group);
            above.push(Child { first: group[0].first.clone(), page: next });
            next += pages_of(page.len());
            pages.extend_from_slice(&page);
            rest = left;
        }
        children = above;
    }
    (children.first().map_or(0, |child| child.page), pages)
}

/// Children for the next branch: at least two, or the tree would never end.
fn branch_fanout(children: &[Child]) -> usize {
    let mut bytes = HEADER_BYTES;
    let fitting = children.iter().take_while(|child| {
        bytes += ELEMENT_BYTES + child.first.len();
        bytes <= BRANCH_BYTES
    });
    fitting.take(ELEMENTS_MAX).count().max(2).min(children.len())
}

/// Appends the pages of one bucket to a file, and holds the entries of one leaf at a time.
pub struct TreeWriter<'a> {
    /// From page 0 on.
    file: &'a mut BytesMut,
    entries: Vec<BboltEntry>,
    size: LeafSize,
    leaves: Vec<Child>,
}

impl<'a> TreeWriter<'a> {
    pub fn new(file: &'a mut BytesMut) -> Self {
        Self { file, entries: Vec::new(), size: LeafSize::default(), leaves: Vec::new() }
    }

    /// In the order of their keys.
    pub fn push(&mut self, entry: BboltEntry) {
        if !self.size.has_space(entry.key.len(), entry.value.len()) {
            self.write_leaf();
        }
        self.size.add(entry.key.len(), entry.value.len());
        self.entries.push(entry);
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the root page, if there are entries.
    pub fn finish(mut self) -> Option<u64> {
        if self.is_empty() {
            return None;
        }
        self.write_leaf();
        let (top, above) = branches(self.leaves, pages_of(self.file.len()));
        self.file.extend_from_slice(&above);
        Some(top)
    }

    fn write_leaf(&mut self) {
        let (page, entries) = (pages_of(self.file.len()), std::mem::take(&mut self.entries));
        self.file.extend_from_slice(&leaf(page, &entries));
        self.leaves.push(Child { first: entries[0].key.clone(), page });
        self.size = LeafSize::default();
    }
}

/// The root bucket. `None` means an empty bucket.
pub fn buckets(id: u64, tops: &[(&str, Option<u64>)]) -> BytesMut {
    let entries: Vec<BboltEntry> = tops
        .iter()
        .map(|(name, top)| {
            let mut value = BytesMut::with_capacity(2 * HEADER_BYTES);
            value.put_u64_le(top.unwrap_or(0));
            value.put_u64_le(0);
            if top.is_none() {
                // Empty buckets are stored inline.
                header(&mut value, 0, LEAF, 0, HEADER_BYTES);
            }
            BboltEntry { key: name.as_bytes().to_vec(), value: value.to_vec() }
        })
        .collect();
    leaf_of(id, &entries, BUCKET)
}

/// The meta pages and the free list.
pub fn meta_pages(buckets_page: u64, pages: u64) -> BytesMut {
    let mut front = BytesMut::new();
    for id in 0..FREE_LIST_PAGE {
        let mut page = BytesMut::with_capacity(PAGE_BYTES);
        header(&mut page, id, META, 0, PAGE_BYTES);
        page.put_u32_le(MAGIC);
        page.put_u32_le(VERSION);
        page.put_u32_le(u32_of(PAGE_BYTES));
        page.put_u32_le(0);
        page.put_u64_le(buckets_page);
        page.put_u64_le(0);
        page.put_u64_le(FREE_LIST_PAGE);
        page.put_u64_le(pages);
        // The meta page with the higher transaction ID is valid.
        page.put_u64_le(id);
        let sum = fnv1a(&page[HEADER_BYTES..]);
        page.put_u64_le(sum);
        front.extend_from_slice(&padded(page));
    }
    let mut free_list = BytesMut::with_capacity(PAGE_BYTES);
    header(&mut free_list, FREE_LIST_PAGE, FREE_LIST, 0, HEADER_BYTES);
    front.extend_from_slice(&padded(free_list));
    front
}

/// 64-bit FNV-1a.
pub fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xCBF2_9CE4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(key: &str, value: &str) -> BboltEntry {
        BboltEntry { key: key.as_bytes().to_vec(), value: value.as_bytes().to_vec() }
    }

    #[test]
    fn leaf_page_encoding_is_exact() {
        let page = leaf(7, &[entry("a", "1"), entry("bc", "")]);
        assert_eq!(page.len(), PAGE_BYTES);
        let mut expected = vec![7, 0, 0, 0, 0, 0, 0, 0, 2, 0, 2, 0, 0, 0, 0, 0];
        expected.extend([0, 0, 0, 0, 32, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0]);
        expected.extend([0, 0, 0, 0, 18, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0]);
        expected.extend(b"a1bc");
        assert_eq!(page[..expected.len()], expected);
        assert!(page[expected.len()..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn large_value_uses_overflow_pages() {
        let page = leaf(3, &[entry("k", &"v".repeat(10_000))]);
        assert_eq!((page.len(), page[12]), (3 * PAGE_BYTES, 2), "two further pages");
    }

    fn tree(entries: &[BboltEntry], first_page: usize) -> (Option<u64>, BytesMut) {
        let mut file = BytesMut::zeroed(first_page * PAGE_BYTES);
        let mut writer = TreeWriter::new(&mut file);
        entries.iter().for_each(|entry| writer.push(entry.clone()));
        (writer.finish(), file.split_off(first_page * PAGE_BYTES))
    }

    #[test]
    fn large_tree_has_consecutive_page_ids() {
        let entries: Vec<BboltEntry> = (0..20_000).map(|i| entry(&format!("{i:06}"), &"v".repeat(100))).collect();
        let (top, pages) = tree(&entries, 3);
        let (top, mut at, mut leaves, mut elements) = (top.unwrap(), 0, 0, 0);
        while at < pages.len() {
            let word = |from: usize| u32::from_le_bytes(pages[at + from..at + from + 4].try_into().unwrap());
            assert_eq!(word(0) as usize, 3 + at / PAGE_BYTES, "a page's id is its position");
            if pages[at + 8] == 2 {
                leaves += 1;
                elements += usize::from(u16::from_le_bytes([pages[at + 10], pages[at + 11]]));
            } else {
                assert_eq!((word(0), u64::from(word(0))), (word(0), top), "one branch is enough");
                assert_eq!(u16::from_le_bytes([pages[at + 10], pages[at + 11]]), leaves);
            }
            at += (word(12) as usize + 1) * PAGE_BYTES;
        }
        assert_eq!(elements, entries.len());
        assert!(leaves > 5);
    }

    #[test]
    fn empty_bucket_is_inlined_in_its_parent() {
        assert_eq!(tree(&[], 3), (None, BytesMut::new()));
        let page = buckets(3, &[("key", None)]);
        assert_eq!(page[16], 1, "the element is a bucket");
        assert_eq!(&page[32..35], b"key");
        assert_eq!(page[35..35 + 32][24..28], [2, 0, 0, 0], "an empty leaf");
    }

    /// Published test vectors.
    #[test]
    fn checksum_is_fnv1a() {
        assert_eq!(fnv1a(b""), 0xCBF2_9CE4_8422_2325);
        assert_eq!(fnv1a(b"a"), 0xAF63_DC4C_8601_EC8C);
    }
}
