//! What a request has besides its message.

use holdfast_base::rt;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request};

/// Borrowed by the handler of a call, so that `proxy/` can keep it for a second attempt without a copy.
#[derive(Clone)]
pub struct RequestHead {
    pub metadata: MetadataMap,
    pub extensions: Extensions,
    /// The client's timeout counts from here.
    pub received_at: rt::Instant,
}

impl RequestHead {
    pub fn split<Q>(request: Request<Q>) -> (Self, Q) {
        let (metadata, extensions, message) = request.into_parts();
        (Self { metadata, extensions, received_at: rt::now() }, message)
    }
}
