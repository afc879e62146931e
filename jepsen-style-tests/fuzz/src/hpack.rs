//! The rewriter of `:authority`, which reads the frames and header blocks of every client before the HTTP/2 library.
//!
//! Its output must not depend on how the bytes arrive.

use bytes::BytesMut;
use holdfast_node::net::AuthorityRewriter;

use crate::input::Input;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// DATA, HEADERS, SETTINGS and CONTINUATION.
const FRAME_TYPES: [u8; 4] = [0, 1, 4, 9];

pub fn check(input: &mut Input<'_>) {
    let piece_bytes = 1 + input.below(64);
    let mut received = if input.byte() == u8::MAX { Vec::new() } else { PREFACE.to_vec() };
    while !input.is_empty() {
        if input.byte() < 240 {
            let (kind, flags, stream) = (input.choose(&FRAME_TYPES), input.byte(), input.byte() % 4);
            let mut payload = input.bytes().to_vec();
            // Up to and beyond the largest frame.
            if input.byte() == u8::MAX && received.len() < 1 << 16 {
                payload.resize(16 * 1024 - 8 + input.below(16), input.byte());
            }
            received.extend(&(payload.len() as u32).to_be_bytes()[1..]);
            received.extend([kind, flags, 0, 0, 0, stream]);
            received.extend(payload);
        } else {
            received.extend(input.bytes());
        }
    }
    assert_eq!(rewritten(&received, piece_bytes), rewritten(&received, usize::MAX));
}

fn rewritten(received: &[u8], piece_bytes: usize) -> BytesMut {
    let (mut rewriter, mut out) = (AuthorityRewriter::default(), BytesMut::new());
    for piece in received.chunks(piece_bytes) {
        let passed = if rewriter.is_empty() { rewriter.pass_through_len(piece) } else { 0 };
        out.extend_from_slice(&piece[..passed]);
        rewriter.rewrite(&piece[passed..], &mut out);
    }
    out
}
