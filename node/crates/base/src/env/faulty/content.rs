//! The bytes of a file. Cheap to copy; holes take no memory.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

const BLOCK_BYTES: usize = 4096;

#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    length: usize,
    /// Skipped by writes past the end, so no space is allocated for them.
    hole_bytes: usize,
    /// By number. Missing blocks are zeros.
    blocks: BTreeMap<usize, Arc<[u8; BLOCK_BYTES]>>,
}

impl Content {
    pub fn new(bytes: &[u8]) -> Self {
        let mut content = Self::default();
        content.write(0, bytes);
        content
    }

    pub fn len(&self) -> usize {
        self.length
    }

    pub fn allocated_bytes(&self) -> usize {
        self.length - self.hole_bytes
    }

    /// `None` if the range passes the end.
    pub fn read(&self, range: Range<usize>) -> Option<Vec<u8>> {
        if range.start > range.end || range.end > self.length {
            return None;
        }
        let mut bytes = vec![0; range.len()];
        for (number, block) in self.blocks.range(range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES)) {
            let first = number * BLOCK_BYTES;
            let (start, end) = (range.start.max(first), range.end.min(first + BLOCK_BYTES));
            bytes[start - range.start..end - range.start].copy_from_slice(&block[start - first..end - first]);
        }
        Some(bytes)
    }

    pub fn to_vec(&self) -> Vec<u8> {
        self.read(0..self.length).unwrap_or_default()
    }

    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.hole_bytes += offset.saturating_sub(self.length);
        self.length = self.length.max(offset + bytes.len());
        let (mut at, mut rest) = (offset, bytes);
        while !rest.is_empty() {
            let (number, start) = (at / BLOCK_BYTES, at % BLOCK_BYTES);
            let (piece, after) = rest.split_at(rest.len().min(BLOCK_BYTES - start));
            if self.blocks.contains_key(&number) || piece.iter().any(|byte| *byte != 0) {
                let block = self.blocks.entry(number).or_insert_with(|| Arc::new([0; BLOCK_BYTES]));
                Arc::make_mut(block)[start..start + piece.len()].copy_from_slice(piece);
            }
            (at, rest) = (at + piece.len(), after);
        }
    }

    /// New bytes are zeros, and allocated.
    pub fn resize(&mut self, length: usize) {
        if length < self.length {
            drop(self.blocks.split_off(&length.div_ceil(BLOCK_BYTES)));
            if let Some(last) = self.blocks.get_mut(&(length / BLOCK_BYTES)) {
                Arc::make_mut(last)[length % BLOCK_BYTES..].fill(0);
            }
            self.hole_bytes = self.hole_bytes.min(length);
        }
        self.length = length;
    }

    pub fn edit(&mut self, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.to_vec();
        change(&mut bytes);
        let hole_bytes = self.hole_bytes.min(bytes.len());
        *self = Self { hole_bytes, ..Self::new(&bytes) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::TestRng;

    #[test]
    fn content_equals_plain_bytes() {
        let (mut rng, mut content, mut plain) = (TestRng::new(1), Content::default(), Vec::new());
        for _ in 0..2000 {
            let (at, length) = (rng.index(3 * BLOCK_BYTES), rng.index(2 * BLOCK_BYTES));
            if rng.below(8) == 0 {
                content.resize(at);
                plain.resize(at, 0);
            } else {
                let bytes = vec![rng.below(3) as u8; length];
                content.write(at, &bytes);
                plain.resize(plain.len().max(at + length), 0);
                plain[at..at + length].copy_from_slice(&bytes);
            }
            assert_eq!((content.len(), content.to_vec()), (plain.len(), plain.clone()));
            assert_eq!(content.read(at..at + length).as_deref(), plain.get(at..at + length));
        }
    }

    #[test]
    fn hole_takes_no_space() {
        let mut content = Content::default();
        content.write(1 << 20, &[1; 512]);
        assert_eq!((content.len(), content.allocated_bytes(), content.blocks.len()), ((1 << 20) + 512, 512, 1));
        content.resize(2 << 20);
        assert_eq!(content.allocated_bytes(), 1 << 20);
    }
}
