//! The bytes of a large response, in separate allocations, so that each piece is freed when it is sent.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;

/// Approximate size of a piece.
pub const PIECE_BYTES: usize = 64 * 1024;

pub fn pieces_of(bytes: &[u8]) -> VecDeque<Bytes> {
    bytes.chunks(PIECE_BYTES).map(Bytes::copy_from_slice).collect()
}

/// Like `pieces_of`, without a second copy of the whole response.
#[derive(Default)]
pub struct PieceWriter {
    full: VecDeque<Bytes>,
    last: Vec<u8>,
}

impl PieceWriter {
    pub fn finish(mut self) -> VecDeque<Bytes> {
        self.full.extend(pieces_of(&self.last));
        self.full
    }
}

impl io::Write for PieceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(PIECE_BYTES - self.last.len());
        self.last.extend_from_slice(&bytes[..taken]);
        if self.last.len() == PIECE_BYTES {
            self.full.push_back(std::mem::replace(&mut self.last, Vec::with_capacity(PIECE_BYTES)).into());
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn pieces_do_not_depend_on_the_size_of_writes() {
        for (length, write_bytes) in [(0, 1), (2 * PIECE_BYTES, 7), (3 * PIECE_BYTES + 1, 2 * PIECE_BYTES + 5)] {
            let (bytes, mut writer) = ((0..251).cycle().take(length).collect::<Vec<u8>>(), PieceWriter::default());
            bytes.chunks(write_bytes).try_for_each(|some| writer.write_all(some)).unwrap();
            assert!(writer.finish() == pieces_of(&bytes), "{length} bytes");
        }
    }
}
