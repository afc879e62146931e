//! Corrects received frames that the HTTP/2 library would reject.
//!
//! **`:authority`.** etcd clients of version 3.4 send the server's URL (`http://127.0.0.1:2379`), those of 3.5.0 a list
//! (`#initially=[http://127.0.0.1:2379]`). Go's servers accept that, but the library resets the stream, as RFC 9113
//! requires. No gRPC service uses the field, so invalid values are replaced.
//!
//! All requests are inspected: a client sends the value once, then refers to its header table entry, until that is
//! evicted. These references stay valid, because the new value is shorter, and entries count with their length (RFC
//! 7541 §4.1), so the library never evicts an entry before the client does. (Only the replacement of an empty value is
//! a byte longer.)
//!
//! **Empty DATA frames** without END_STREAM are dropped: after 100, the library closes the connection.
//!
//! ```text
//!   socket --> passable: frames that need no change stay where they were read
//!                 `----> pass: everything from the first frame that needs a change or is incomplete
//! ```

use std::borrow::Cow;
use std::ops::Range;

use bytes::{Buf, BufMut, BytesMut};

use super::hpack::{self, Authority};
use crate::net::limits::pace::ReadPacer;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
/// Frame types.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
/// Frame flags.
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
/// The default limit of servers.
const FRAME_BYTES_MAX: usize = 16 * 1024;
/// Frames per header block. With more, the library closes the connection.
const BLOCK_FRAMES_MAX: usize = 21;
/// Replaces an invalid authority: "x", with its length.
const SUBSTITUTE: [u8; 2] = [1, b'x'];

/// The bytes received from one client.
#[derive(Debug, Default)]
pub struct AuthorityRewriter {
    phase: Phase,
    /// Received, but not passed on yet.
    held: BytesMut,
    /// Nothing to do until this many bytes are held.
    needed_bytes: usize,
    /// Limits how fast frames are read.
    pub pace: ReadPacer,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Preface,
    Frames,
    /// Bytes left of a frame that is passed on unchanged.
    Body(usize),
    /// HTTP/1, which has no frames.
    PassThrough,
}

/// A frame header.
#[derive(Clone, Copy, Debug)]
struct Head {
    length: usize,
    kind: u8,
    flags: u8,
    stream: [u8; 4],
}

impl Head {
    fn read(bytes: &[u8]) -> Option<Self> {
        let &[a, b, c, kind, flags, s, t, u, v] = bytes.first_chunk::<FRAME_HEAD_BYTES>()?;
        let length = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
        Some(Self { length, kind, flags, stream: [s, t, u, v] })
    }

    fn write(self, out: &mut BytesMut) {
        let length = u32::try_from(self.length).expect("three bytes hold the length of a frame");
        out.put_slice(&length.to_be_bytes()[1..]);
        out.put_slice(&[self.kind, self.flags]);
        out.put_slice(&self.stream);
    }

    fn frame_bytes(self) -> usize {
        FRAME_HEAD_BYTES + self.length
    }

    /// Empty, unpadded and without END_STREAM.
    fn is_without_effect(self) -> bool {
        (self.kind, self.length, self.flags) == (DATA, 0, 0)
    }
}

enum BlockRewrite {
    Unchanged,
    /// These frames replace the first `replaced` bytes.
    Rewritten {
        frames: BytesMut,
        replaced: usize,
    },
    /// How many bytes are needed to decide.
    Incomplete(usize),
}

impl AuthorityRewriter {
    /// Whether no bytes are held.
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// How many of the next received bytes can be passed on in place. The rest must go to
    /// [`AuthorityRewriter::rewrite`]. Only if no bytes are held.
    pub fn pass_through_len(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        loop {
            match self.phase {
                Phase::PassThrough => return bytes.len(),
                Phase::Preface => return at,
                Phase::Body(left) => {
                    let available = left.min(bytes.len() - at);
                    at += available;
                    self.phase = if available == left { Phase::Frames } else { Phase::Body(left - available) };
                    if available < left {
                        return at;
                    }
                }
                Phase::Frames => {
                    let Some(head) = Head::read(&bytes[at..]) else { return at };
                    let is_passable = match head.kind {
                        HEADERS => matches!(rewrite_block(&bytes[at..]), BlockRewrite::Unchanged),
                        _ => !head.is_without_effect(),
                    };
                    if !is_passable {
                        return at;
                    }
                    self.pass_frame(head);
                }
            }
        }
    }

    /// Appends all bytes that can be passed on to `out`.
    pub fn rewrite(&mut self, bytes: &[u8], out: &mut BytesMut) {
        self.held.extend_from_slice(bytes);
        while self.held.len() >= self.needed_bytes && self.step(out) {
            self.needed_bytes = 0;
        }
    }

    /// Passes on a frame unchanged.
    fn pass_frame(&mut self, head: Head) {
        self.pace.add_frames(1);
        self.phase = Phase::Body(head.frame_bytes());
    }

    /// False if more bytes are needed.
    fn step(&mut self, out: &mut BytesMut) -> bool {
        match self.phase {
            Phase::PassThrough => {
                out.put(self.held.split());
                false
            }
            Phase::Preface => {
                let known = self.held.len().min(PREFACE.len());
                if self.held[..known] != PREFACE[..known] {
                    self.phase = Phase::PassThrough;
                    return true;
                }
                if known < PREFACE.len() {
                    return false;
                }
                out.put(self.held.split_to(known));
                self.phase = Phase::Frames;
                true
            }
            Phase::Body(left) => {
                let available = left.min(self.held.len());
                out.put(self.held.split_to(available));
                self.phase = if available == left { Phase::Frames } else { Phase::Body(left - available) };
                available == left
            }
            Phase::Frames => self.frame(out),
        }
    }

    fn frame(&mut self, out: &mut BytesMut) -> bool {
        let Some(head) = Head::read(&self.held) else { return false };
        if head.is_without_effect() {
            self.held.advance(FRAME_HEAD_BYTES);
            self.pace.add_frames(1);
            return true;
        }
        if head.kind != HEADERS {
            self.pass_frame(head);
            return true;
        }
        match rewrite_block(&self.held) {
            BlockRewrite::Unchanged => self.pass_frame(head),
            BlockRewrite::Rewritten { frames, replaced } => {
                self.held.advance(replaced);
                self.pace.add_frames(1);
                out.put(frames);
            }
            BlockRewrite::Incomplete(awaited) => {
                self.needed_bytes = awaited;
                return false;
            }
        }
        true
    }
}

/// Inspects a header block. Leaves invalid ones to the library.
fn rewrite_block(bytes: &[u8]) -> BlockRewrite {
    let mut block: Option<HeaderBlock<'_>> = None;
    let mut at = 0;
    for _ in 0..BLOCK_FRAMES_MAX {
        let Some(head) = Head::read(&bytes[at..]) else { return BlockRewrite::Incomplete(at + FRAME_HEAD_BYTES) };
        let end = at + head.frame_bytes();
        if head.length > FRAME_BYTES_MAX {
            return BlockRewrite::Unchanged;
        }
        let Some(payload) = bytes.get(at + FRAME_HEAD_BYTES..end) else { return BlockRewrite::Incomplete(end) };
        let read = match block.take() {
            None => HeaderBlock::begin(head, payload),
            Some(block) => block.continued(head, payload),
        };
        let Some(read) = read else { return BlockRewrite::Unchanged };
        match hpack::find_authority(&read.fields) {
            Authority::Literal(value) if !is_valid_authority(&read.fields[value.clone()]) => {
                return BlockRewrite::Rewritten { frames: read.with_substitute(value), replaced: end };
            }
            Authority::Unknown if !read.is_whole => block = Some(read),
            Authority::Literal(_) | Authority::NotLiteral | Authority::Unknown => return BlockRewrite::Unchanged,
        }
        at = end;
    }
    BlockRewrite::Unchanged
}

/// Whether the library accepts this HPACK string.
fn is_valid_authority(value: &[u8]) -> bool {
    hpack::decode_string(value).is_some_and(|value| http::uri::Authority::try_from(value.as_slice()).is_ok())
}

/// A HEADERS frame with its CONTINUATION frames, as far as read.
struct HeaderBlock<'b> {
    /// The header of the HEADERS frame.
    head: Head,
    priority: &'b [u8],
    fields: Cow<'b, [u8]>,
    /// Whether no CONTINUATION frame follows.
    is_whole: bool,
}

impl<'b> HeaderBlock<'b> {
    /// `None` if padding or priority exceed the payload.
    fn begin(head: Head, payload: &'b [u8]) -> Option<Self> {
        let (padding, rest) = match head.flags & PADDED {
            0 => (0, payload),
            _ => payload.split_first().map(|(padding, rest)| (usize::from(*padding), rest))?,
        };
        let (priority, rest) = rest.split_at_checked(if head.flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES })?;
        let fields = rest.get(..rest.len().checked_sub(padding)?)?;
        Some(Self { head, priority, fields: Cow::Borrowed(fields), is_whole: head.flags & END_HEADERS != 0 })
    }

    /// `None` if the frame belongs to another block.
    fn continued(mut self, head: Head, payload: &[u8]) -> Option<Self> {
        self.fields.to_mut().extend_from_slice(payload);
        self.is_whole = head.flags & END_HEADERS != 0;
        ((head.kind, head.stream) == (CONTINUATION, self.head.stream)).then_some(self)
    }

    /// Encodes the block again, without padding, and with the substitute at `value`.
    fn with_substitute(&self, value: Range<usize>) -> BytesMut {
        let payload = [self.priority, &self.fields[..value.start], &SUBSTITUTE, &self.fields[value.end..]].concat();
        let mut frames = BytesMut::with_capacity(payload.len() + FRAME_HEAD_BYTES);
        let mut pieces = payload.chunks(FRAME_BYTES_MAX).peekable();
        let (mut kind, mut flags) = (HEADERS, self.head.flags & !(PADDED | END_HEADERS));
        while let Some(piece) = pieces.next() {
            let end = if self.is_whole && pieces.peek().is_none() { END_HEADERS } else { 0 };
            Head { length: piece.len(), kind, flags: flags | end, stream: self.head.stream }.write(&mut frames);
            frames.put_slice(piece);
            (kind, flags) = (CONTINUATION, 0);
        }
        frames
    }
}

#[cfg(test)]
#[path = "rewrite_authority_tests.rs"]
mod tests;
