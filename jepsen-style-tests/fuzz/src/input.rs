//! Reads choices from the input of a fuzzer. After its end, each choice is the first one.

/// Numbers at which arithmetic goes wrong.
const EDGES: [u64; 8] =
    [u64::MAX, u64::MAX - 1, 1 << 63, (1 << 63) - 1, (1 << 63) - 2, u32::MAX as u64, 1 << 31, (1 << 27) - 1];

pub struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn byte(&mut self) -> u8 {
        self.take(1).first().copied().unwrap_or(0)
    }

    /// A number below `end`, which is from 1 to 65,536.
    pub fn below(&mut self, end: usize) -> usize {
        let low = usize::from(self.byte());
        (if end > 256 { usize::from(self.byte()) << 8 | low } else { low }) % end
    }

    pub fn choose<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    /// Mostly a small one, so that revisions and IDs of different requests meet.
    pub fn number(&mut self) -> u64 {
        match self.byte() {
            small @ 0..200 => u64::from(small % 8),
            edge @ 200..240 => EDGES[usize::from(edge) % EDGES.len()],
            length => self.take(usize::from(length % 8) + 1).iter().fold(0, |all, byte| all << 8 | u64::from(*byte)),
        }
    }

    /// Up to 255 bytes.
    pub fn bytes(&mut self) -> &'a [u8] {
        let length = self.byte();
        self.take(length.into())
    }

    pub fn rest(&mut self) -> &'a [u8] {
        self.take(usize::MAX)
    }

    fn take(&mut self, length: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(length.min(self.0.len()));
        self.0 = rest;
        taken
    }

    /// Changes a file in one place.
    pub fn damage(&mut self, file: &mut Vec<u8>) {
        // Near a byte that is in use, because most of a page or a segment is padding.
        let used: Vec<usize> = (0..file.len()).filter(|at| file[*at] != 0).take(1 << 16).collect();
        let mut place = || if used.is_empty() { 0 } else { self.choose(&used) + self.below(8) }.min(file.len());
        let (at, from) = (place(), place());
        let new = match self.byte() % 8 {
            0 => vec![self.byte()],
            1 => self.number().to_le_bytes()[..self.choose(&[2, 4, 8])].to_vec(),
            2 => self.number().to_be_bytes().to_vec(),
            3 => self.bytes().to_vec(),
            4 => vec![0; self.below(4096)],
            5 => file[from..].iter().copied().take(self.below(4096)).collect(),
            6 => return drop(file.splice(at..at, self.bytes().iter().copied())),
            _ => return file.truncate(at),
        };
        file[at..].iter_mut().zip(new).for_each(|(old, new)| *old = new);
    }
}
