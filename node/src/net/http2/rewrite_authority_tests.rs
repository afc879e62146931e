//! Tests the handling of `:authority` with hand-made frames.

use super::hpack::tests::{encode_huffman, plain_string};
use super::*;

const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
/// Its payload looks like the start of another frame.
const SOME_DATA: [u8; 12] = [0, 0, 3, DATA, 1, 0, 0, 0, 1, 0, 0, 9];

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = BytesMut::new();
    Head { length: payload.len(), kind, flags, stream: [0, 0, 0, 1] }.write(&mut frame);
    [&frame, payload].concat()
}

/// `:method: POST`, `:scheme: http`, `:path: /`, `:authority`, and `te: trailers` as a new literal with indexing.
fn fields(authority: &[u8]) -> Vec<u8> {
    [&[0x83, 0x86, 0x84, 0x41], authority, b"\x40\x02te\x08trailers"].concat()
}

fn headers(authority: &[u8]) -> Vec<u8> {
    frame(HEADERS, END_HEADERS, &fields(authority))
}

fn connection(frames: &[&[u8]]) -> Vec<u8> {
    [&[PREFACE, &SETTINGS[..]], frames].concat().concat()
}

/// The output, which must be the same however `bytes` are split.
fn passed(bytes: &[u8]) -> Vec<u8> {
    let mut results = (1..=bytes.len()).map(|piece| {
        let (mut inbound, mut out) = (AuthorityRewriter::default(), BytesMut::new());
        for chunk in bytes.chunks(piece) {
            let passable = if inbound.is_empty() { inbound.pass_through_len(chunk) } else { 0 };
            out.put_slice(&chunk[..passable]);
            inbound.rewrite(&chunk[passable..], &mut out);
        }
        out.to_vec()
    });
    let first = results.next().unwrap();
    assert!(results.all(|result| result == first), "the result depends on how the bytes arrive");
    first
}

#[test]
fn invalid_authority_is_replaced() {
    for bad in ["http://127.0.0.1:2379", "#initially=[http://127.0.0.1:2379]", "/run/x.sock", "a b", "", "\u{e4}:1"] {
        for value in
            [plain_string(bad.as_bytes())].into_iter().chain(bad.is_ascii().then(|| encode_huffman(bad.as_bytes())))
        {
            let found = passed(&connection(&[&headers(&value), &SOME_DATA]));
            assert!(found == connection(&[&headers(&SUBSTITUTE), &SOME_DATA]), "{bad}: {}", found.escape_ascii());
        }
    }
}

#[test]
fn valid_authority_is_unchanged() {
    for good in ["127.0.0.1:2379", "etcd.example", "[::1]:2379", "a"] {
        let bytes = connection(&[&headers(&plain_string(good.as_bytes())), &SOME_DATA]);
        assert_eq!(passed(&bytes), bytes);
    }
}

/// Clients refer to the earlier value until it is evicted from their table.
#[test]
fn authority_referenced_by_later_requests_is_replaced() {
    let (bad, good) = (headers(&plain_string(b"http://a:1")), headers(&SUBSTITUTE));
    let by_reference = frame(HEADERS, END_HEADERS, &[0x83, 0x86, 0x84, 0xbf, 0xbe]);
    let given = connection(&[&by_reference, &bad, &SOME_DATA, &by_reference, &bad]);
    assert_eq!(passed(&given), connection(&[&by_reference, &good, &SOME_DATA, &by_reference, &good]));
}

#[test]
fn headers_with_padding_and_priority_are_rewritten() {
    let fields = fields(&plain_string(b"http://a:1"));
    let payload = [&[3], &[0, 0, 0, 0, 7][..], &fields, &[0; 3]].concat();
    let given = connection(&[&frame(HEADERS, END_HEADERS | PADDED | PRIORITY | 1, &payload), &SOME_DATA]);
    let expected = [&[0, 0, 0, 0, 7][..], &self::fields(&SUBSTITUTE)].concat();
    assert_eq!(passed(&given), connection(&[&frame(HEADERS, END_HEADERS | PRIORITY | 1, &expected), &SOME_DATA]));
}

#[test]
fn continuation_frames_are_joined() {
    let (bad, good) = (fields(&plain_string(b"http://a:1")), fields(&SUBSTITUTE));
    for cut in 0..bad.len() {
        let (first, rest) = bad.split_at(cut);
        let given = connection(&[&frame(HEADERS, 0, first), &frame(CONTINUATION, END_HEADERS, rest), &SOME_DATA]);
        let found = passed(&given);
        // Fields after the authority may stay in a separate frame.
        let mut found_fields = Vec::new();
        let mut at = PREFACE.len() + SETTINGS.len();
        while let Some(head) = Head::read(&found[at..]).filter(|head| head.kind != DATA) {
            found_fields.extend_from_slice(&found[at + FRAME_HEAD_BYTES..at + head.frame_bytes()]);
            at += head.frame_bytes();
        }
        assert_eq!((found_fields, &found[at..]), (good.clone(), &SOME_DATA[..]), "cut at {cut}");
    }
}

#[test]
fn long_block_is_split_into_frames() {
    let long = plain_string(&vec![b'a'; 2 * FRAME_BYTES_MAX]);
    let block = [&fields(&plain_string(b"http://a:1"))[..], &[0, 1, b'b'], &long].concat();
    let mut pieces = block.chunks(8);
    let mut given = frame(HEADERS, 0, pieces.next().unwrap());
    given.extend(frame(CONTINUATION, 0, pieces.next().unwrap()));
    given.extend(block[16..].chunks(FRAME_BYTES_MAX).flat_map(|piece| frame(CONTINUATION, 0, piece)));
    let (mut inbound, mut out) = (AuthorityRewriter::default(), BytesMut::new());
    inbound.rewrite(&connection(&[&given]), &mut out);
    let mut at = PREFACE.len() + SETTINGS.len();
    let mut length = 0;
    while let Some(head) = Head::read(&out[at..]) {
        assert!(head.length <= FRAME_BYTES_MAX);
        length += head.length;
        at += head.frame_bytes();
    }
    assert_eq!(length, block.len() - b"http://a:1".len() + 1);
}

#[test]
fn empty_data_frames_are_dropped() {
    let last = frame(DATA, 1, &[]);
    let given = connection(&[&headers(&SUBSTITUTE), &frame(DATA, 0, &[]), &SOME_DATA, &frame(DATA, 0, &[]), &last]);
    assert_eq!(passed(&given), connection(&[&headers(&SUBSTITUTE), &SOME_DATA, &last]));
}

#[test]
fn http_1_is_unchanged() {
    let bytes = b"GET /health HTTP/1.1\r\nHost: http://a:1\r\n\r\n";
    assert_eq!(passed(bytes), bytes);
}

#[test]
fn invalid_frames_are_passed_on() {
    let mut broken = headers(&plain_string(b"http://a:1"));
    // The authority's length now exceeds the block.
    broken[FRAME_HEAD_BYTES + 4] = 0x7e;
    let too_much_padding = frame(HEADERS, END_HEADERS | PADDED, &[9, 0x83]);
    let bytes = connection(&[&broken, &too_much_padding, &SOME_DATA]);
    assert_eq!(passed(&bytes), bytes);
}
