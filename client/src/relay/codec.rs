//! A gRPC client for messages of any type, and the metadata that belongs to the two ends of a call.

use holdfast_proto::metadata::PRIMARY;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::connection::connect::Channel;
use crate::{Options, not_connected};

/// They describe one connection. A member also changes its rejections if the user agent is etcd's Go client, and a
/// server closes the connection on which it names the primary.
const HOP_HEADERS: [&str; 8] =
    ["connection", "content-length", "content-type", "date", "host", "te", "user-agent", PRIMARY];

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
