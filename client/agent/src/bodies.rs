//! Counts the memory of messages while they arrive, and until they are sent.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http_body::{Body as _, Frame};
use http_body_util::{BodyStream, StreamBody};
use tonic::Status;
use tonic::body::Body;

use crate::limits::{Limits, Reservation};

/// The server holds each frame of a response as a whole, and has its own limit for them.
const SLICE_BYTES_MAX: usize = 256 * 1024;
/// Before each message: a flag, and the length in four bytes.
const PREFIX_BYTES: usize = 5;

/// Fails unless the one message of `body` fits. That is decided for its whole length before it is read: messages that
/// were counted as they arrive could fill the memory together, and all fail. The decoder rejects one over `bytes_max`.
pub(crate) fn admit_incoming(body: Body, limits: &Arc<Limits>, bytes_max: usize) -> Body {
    let (limits, mut prefix, mut memory) = (Arc::clone(limits), Vec::new(), None);
    Body::new(StreamBody::new(BodyStream::new(body).map(move |frame| {
        let frame = frame?;
        if memory.is_none() {
            prefix.extend(frame.data_ref().into_iter().flat_map(|data| data.iter()).take(PREFIX_BYTES - prefix.len()));
            if let [_, a, b, c, d] = prefix[..] {
                let bytes = u32::from_be_bytes([a, b, c, d]) as usize;
                memory = Some(limits.admit_message(if bytes > bytes_max { 0 } else { bytes })?);
            }
        }
        Ok::<_, Status>(frame)
    })))
}

/// Counts the bytes of a response until the server has written them, and cuts them into slices.
pub(crate) fn count_outgoing(body: Body, limits: Arc<Limits>) -> Body {
    // An error in the headers must end the stream with them.
    if body.is_end_stream() {
        return body;
    }
    Body::new(StreamBody::new(BodyStream::new(body).flat_map(move |frame| {
        let (mut unsent, other) = match frame.map(Frame::into_data) {
            Ok(Ok(data)) => (Bytes::from_owner(UnsentBytes { _memory: limits.reserve_memory(data.len()), data }), None),
            Ok(Err(trailers)) => (Bytes::new(), Some(Ok(trailers))),
            Err(status) => (Bytes::new(), Some(Err(status))),
        };
        let slice = move || (!unsent.is_empty()).then(|| unsent.split_to(unsent.len().min(SLICE_BYTES_MAX)));
        stream::iter(std::iter::from_fn(slice).map(|slice| Ok(Frame::data(slice))).chain(other))
    })))
}

struct UnsentBytes {
    data: Bytes,
    _memory: Reservation,
}

impl AsRef<[u8]> for UnsentBytes {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}
