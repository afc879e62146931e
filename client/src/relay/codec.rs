//! gRPC without decoding: messages as bytes, and the metadata that belongs to the two ends of a call.

use bytes::{Buf as _, BufMut as _, Bytes};
use holdfast_proto::metadata::PRIMARY;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::MetadataMap;

use crate::connection::connect::Channel;
use crate::{Options, not_connected};

/// They describe one connection. A member also changes its rejections if the user agent is etcd's Go client, and a
/// server closes the connection on which it names the primary.
const HOP_HEADERS: [&str; 8] =
    ["connection", "content-length", "content-type", "date", "host", "te", "user-agent", PRIMARY];

/// Passes messages on unchanged, also fields that this version does not know.
#[derive(Clone, Copy, Debug)]
pub struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// A gRPC client that is ready for one call.
pub(super) async fn ready(channel: Channel, options: &Options) -> Result<tonic::client::Grpc<Channel>, Status> {
    let mut grpc = tonic::client::Grpc::new(channel).max_decoding_message_size(options.response_bytes_max);
    grpc.ready().await.map_err(|status| not_connected(status.message()))?;
    Ok(grpc)
}

/// The metadata without that of HTTP and gRPC themselves.
pub(super) fn end_to_end(metadata: &MetadataMap) -> MetadataMap {
    let is_kept = |name: &str| !name.starts_with("grpc-") && !HOP_HEADERS.contains(&name);
    let kept = metadata.as_ref().iter().filter(|(name, _)| is_kept(name.as_str()));
    MetadataMap::from_headers(kept.map(|(name, value)| (name.clone(), value.clone())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_metadata_of_the_caller_is_passed_on() {
        let mut metadata = MetadataMap::new();
        for name in ["token", "grpc-timeout", "grpc-encoding", "user-agent", "holdfast-guard-token", "token"] {
            metadata.append(name, "1".parse().unwrap());
        }
        let kept = end_to_end(&metadata).into_headers();
        let names: Vec<_> = kept.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["token", "token", "holdfast-guard-token"]);
    }
}
