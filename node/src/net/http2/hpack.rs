//! Just enough HPACK (RFC 7541) to read one field of a header block.

use std::ops::Range;

/// Static table (Appendix A): `:authority`, other pseudo-header fields up to this index, regular fields. Higher indexes
/// are in the dynamic table.
const AUTHORITY: usize = 1;
const LAST_PSEUDO: usize = 14;
const LAST_STATIC: usize = 61;
const AUTHORITY_NAME: &[u8] = b":authority";

/// The `:authority` of a header block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Authority {
    /// A literal at this range, including its length.
    Literal(Range<usize>),
    /// None, or a reference to an earlier value.
    NotLiteral,
    /// The block is incomplete or invalid.
    Unknown,
}

/// Searches the pseudo-header fields, which come first. Ignores field names from the dynamic table, because encoders
/// use the static one.
pub fn find_authority(block: &[u8]) -> Authority {
    let mut reader = BlockReader { block, at: 0 };
    loop {
        match reader.next_field() {
            Some(Field::Authority(value)) => return Authority::Literal(value),
            Some(Field::Regular) => return Authority::NotLiteral,
            Some(Field::Other) => {}
            None => return Authority::Unknown,
        }
    }
}

enum Field {
    /// A literal value of `:authority`.
    Authority(Range<usize>),
    /// No pseudo-header field may follow it.
    Regular,
    /// Another pseudo-header field, a dynamic table entry or a table size update.
    Other,
}

/// Whether the static table has a regular field there.
fn is_regular(index: usize) -> bool {
    index > LAST_PSEUDO && index <= LAST_STATIC
}

struct BlockReader<'b> {
    block: &'b [u8],
    at: usize,
}

impl BlockReader<'_> {
    fn next_field(&mut self) -> Option<Field> {
        let name = match self.block.get(self.at)? {
            // A complete field from a table.
            0x80.. => {
                let index = self.integer(7)?;
                return Some(if is_regular(index) { Field::Regular } else { Field::Other });
            }
            // A size update of the dynamic table.
            0x20..=0x3f => {
                self.integer(5)?;
                return Some(Field::Other);
            }
            // Literals, with and without indexing.
            0x40..=0x7f => self.integer(6)?,
            0x00..=0x1f => self.integer(4)?,
        };
        let is_authority = match name {
            AUTHORITY => true,
            0 => {
                let name = self.string()?;
                match decode_string(&self.block[name]) {
                    Some(name) if name == AUTHORITY_NAME => true,
                    Some(name) if name.starts_with(b":") => false,
                    _ => return Some(Field::Regular),
                }
            }
            index if is_regular(index) => return Some(Field::Regular),
            _ => false,
        };
        let value = self.string()?;
        Some(if is_authority { Field::Authority(value) } else { Field::Other })
    }

    /// An integer with a prefix of this many bits (§5.1).
    fn integer(&mut self, bits: u32) -> Option<usize> {
        let most = (1 << bits) - 1;
        let mut value = usize::from(*self.block.get(self.at)?) & most;
        self.at += 1;
        if value < most {
            return Some(value);
        }
        for shift in [0, 7, 14, 21] {
            let byte = *self.block.get(self.at)?;
            self.at += 1;
            value += usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        // Longer than any header block.
        None
    }

    /// A string literal with its length (§5.2).
    fn string(&mut self) -> Option<Range<usize>> {
        let start = self.at;
        let length = self.integer(7)?;
        let end = self.at.checked_add(length).filter(|end| *end <= self.block.len())?;
        self.at = end;
        Some(start..end)
    }
}

/// `None` if it contains characters that no authority has.
pub fn decode_string(string: &[u8]) -> Option<Vec<u8>> {
    let is_huffman = string.first()? & 0x80 != 0;
    let mut reader = BlockReader { block: string, at: 0 };
    reader.integer(7)?;
    let bytes = &string[reader.at..];
    if is_huffman { decode_huffman(bytes) } else { Some(bytes.to_vec()) }
}

/// The Huffman code (RFC 7541, Appendix B), as symbols by code length. It is canonical, so this defines it. Symbols
/// with longer codes are invalid in an authority.
const SYMBOLS: [(u32, &[u8]); 8] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\0$@[]~"),
];

/// For each length, the first code and the symbols.
fn codes() -> impl Iterator<Item = (u32, u32, &'static [u8])> {
    let (mut next, mut last_length) = (0, 0);
    SYMBOLS.iter().map(move |(length, symbols)| {
        let first = next << (length - last_length);
        next = first + symbols.len() as u32;
        last_length = *length;
        (*length, first, *symbols)
    })
}

fn decode_huffman(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(bytes.len() * 8 / 5);
    let (mut code, mut length) = (0_u32, 0_u32);
    for bit in bytes.iter().flat_map(|byte| (0..8).rev().map(move |shift| u32::from(byte >> shift & 1))) {
        code = code << 1 | bit;
        length += 1;
        if length > 13 {
            return None;
        }
        let symbol = codes().find(|(bits, ..)| *bits == length).and_then(|(_, first, symbols)| {
            let nth = usize::try_from(code.checked_sub(first)?).ok()?;
            symbols.get(nth)
        });
        if let Some(symbol) = symbol {
            text.push(*symbol);
            (code, length) = (0, 0);
        }
    }
    // The rest is padding: less than a byte, all ones.
    (length < 8 && code == (1 << length) - 1).then_some(text)
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// An unencoded string literal with its length.
    pub fn plain_string(text: &[u8]) -> Vec<u8> {
        let mut string = Vec::new();
        let mut rest = text.len();
        if rest < 0x7f {
            string.push(rest as u8);
        } else {
            string.push(0x7f);
            rest -= 0x7f;
            while rest >= 0x80 {
                string.push(rest as u8 | 0x80);
                rest >>= 7;
            }
            string.push(rest as u8);
        }
        string.extend_from_slice(text);
        string
    }

    /// A Huffman-encoded string literal with its length.
    pub fn encode_huffman(text: &[u8]) -> Vec<u8> {
        let mut bits = String::new();
        for byte in text {
            let (length, code) = codes()
                .find_map(|(length, first, symbols)| {
                    let nth = symbols.iter().position(|symbol| symbol == byte)?;
                    Some((length as usize, first + nth as u32))
                })
                .unwrap();
            bits.push_str(&format!("{code:0length$b}"));
        }
        while !bits.len().is_multiple_of(8) {
            bits.push('1');
        }
        let bytes: Vec<u8> = bits
            .as_bytes()
            .chunks(8)
            .map(|byte| u8::from_str_radix(std::str::from_utf8(byte).unwrap(), 2).unwrap())
            .collect();
        let mut string = vec![0x80 | u8::try_from(bytes.len()).unwrap()];
        string.extend(bytes);
        string
    }

    /// RFC 7541, C.4.1 and C.6.1.
    #[test]
    fn rfc_examples_are_decoded() {
        let www = [0x8c, 0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff];
        assert_eq!(decode_string(&www).unwrap(), b"www.example.com");
        assert_eq!(encode_huffman(b"www.example.com"), www);
        let date = [
            0x96, 0xd0, 0x7a, 0xbe, 0x94, 0x10, 0x54, 0xd4, 0x44, 0xa8, 0x20, 0x05, 0x95, 0x04, 0x0b, 0x81, 0x66, 0xe0,
            0x82, 0xa6, 0x2d, 0x1b, 0xff,
        ];
        assert_eq!(decode_string(&date).unwrap(), b"Mon, 21 Oct 2013 20:13:21 GMT");
    }

    #[test]
    fn huffman_codes_match_the_rfc() {
        let first: Vec<u32> = codes().map(|(_, first, _)| first).collect();
        assert_eq!(first, [0x0, 0x14, 0x5c, 0xf8, 0x3f8, 0x7fa, 0xffa, 0x1ff8]);
    }

    #[test]
    fn authority_is_found_among_the_pseudo_header_fields() {
        // RFC 7541, C.4.1: method, scheme, path, authority.
        let block =
            [0x82, 0x86, 0x84, 0x41, 0x8c, 0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff];
        assert_eq!(find_authority(&block), Authority::Literal(4..17));
        // C.4.2: now from the dynamic table, followed by cache-control.
        let block = [0x82, 0x86, 0x84, 0xbe, 0x58, 0x86, 0xa8, 0xeb, 0x10, 0x64, 0x9c, 0xbf];
        assert_eq!(find_authority(&block), Authority::NotLiteral);
        assert_eq!(find_authority(&block[..4]), Authority::Unknown);
    }

    #[test]
    fn authority_is_found_by_its_literal_name() {
        // As sent by gRPC's C core.
        for name in [plain_string(AUTHORITY_NAME), encode_huffman(AUTHORITY_NAME)] {
            let start = 2 + name.len();
            let block = [&[0x83, 0x40][..], &name, b"\x03a:1"].concat();
            assert_eq!(find_authority(&block), Authority::Literal(start..start + 4));
        }
        assert_eq!(find_authority(b"\x40\x02te\x08trailers\x41\x03a:1"), Authority::NotLiteral);
    }

    #[test]
    fn truncated_block_has_an_unknown_authority() {
        let block = b"\x83\x04\x05/a/bc\x41\x03a:1";
        assert_eq!(find_authority(block), Authority::Literal(9..13));
        for length in 0..block.len() {
            assert_eq!(find_authority(&block[..length]), Authority::Unknown, "{length}");
        }
    }

    #[test]
    fn multi_byte_string_lengths_are_decoded() {
        for length in [0, 1, 126, 127, 128, 300, 20_000] {
            assert_eq!(decode_string(&plain_string(&vec![b'a'; length])).unwrap().len(), length);
        }
    }
}
