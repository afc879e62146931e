//! The generated Rust types of all protobuf messages.
//!
//! ```text
//! etcd/      the etcd v3 API        -> etcdserverpb, mvccpb,    client API
//!                                      authpb
//!            lock, election.proto   -> v3lockpb, v3electionpb
//! grpc/      health.proto           -> health                   probes and load balancers
//!            kms.proto              -> kms                      Kubernetes' key management plugins
//! holdfast/  log.proto              -> log                      contents of the Raft log, on disk
//!            peer.proto             -> peer                     protocol between members
//!            batch.proto            -> batch                    calls that travel together
//!            archive.proto          -> archive                  objects of the archive
//!            v1, fencing,           -> v1                       extensions to etcd's API
//!            backup, policy,
//!            operations,
//!            replication.proto
//! ```
//!
//! `log`, `peer`, `archive` and `kms` need the cargo feature `internal`, so an application does not compile them.
//! [`CLIENT_DESCRIPTORS`] describes the client APIs.
//!
//! Byte fields are [`bytes::Bytes`](https://docs.rs/bytes): a value is copied from the socket once and shared
//! afterwards.

// Doc comments of generated code come from the `.proto` files, which are not Markdown.
#![allow(rustdoc::all, clippy::all)]

#[doc(hidden)]
pub mod batch;
mod bytes_codec;
#[doc(hidden)]
pub mod endpoint;
#[doc(hidden)]
pub mod grpc_timeout;
mod header;
mod member_role;
pub mod metadata;
mod migration;
#[cfg(feature = "pem")]
#[doc(hidden)]
pub mod pem;
#[doc(hidden)]
pub mod pod;
pub mod reason;
#[doc(hidden)]
pub mod remedy;
#[cfg(feature = "internal")]
mod replication;
mod restore_target;
mod roles;
#[doc(hidden)]
pub mod status_text;
#[cfg(feature = "text")]
#[doc(hidden)]
pub mod text;
mod txn;

#[doc(hidden)]
pub use bytes_codec::BytesCodec;
#[doc(hidden)]
pub use header::HasHeader;
pub use migration::{authorizes_while_fenced, is_fence_id, is_version_at_least};
pub use roles::cluster_text;
#[cfg(feature = "text")]
pub use text::{parse_size, utc_text};

pub mod mvccpb {
    tonic::include_proto!("mvccpb");
}
pub mod authpb {
    tonic::include_proto!("authpb");
}
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}
pub mod v3lockpb {
    tonic::include_proto!("v3lockpb");
}
pub mod v3electionpb {
    tonic::include_proto!("v3electionpb");
}

#[cfg(feature = "internal")]
#[doc(hidden)]
pub mod kms {
    tonic::include_proto!("v2");
}

pub mod health {
    tonic::include_proto!("grpc.health.v1");
}

/// An encoded `google.protobuf.FileDescriptorSet` of all client APIs.
pub const CLIENT_DESCRIPTORS: &[u8] = tonic::include_file_descriptor_set!("client_descriptors");

/// Nested like the packages, because generated code refers to other packages by relative paths.
mod holdfast {
    #[cfg(feature = "internal")]
    pub mod archive {
        pub mod v1 {
            tonic::include_proto!("holdfast.archive.v1");
        }
    }
    #[cfg(feature = "internal")]
    pub mod log {
        pub mod v1 {
            tonic::include_proto!("holdfast.log.v1");
        }
    }
    #[cfg(feature = "internal")]
    pub mod peer {
        pub mod v1 {
            tonic::include_proto!("holdfast.peer.v1");
        }
    }
    pub mod v1 {
        tonic::include_proto!("holdfast.v1");
    }
}
// The server's own formats are hidden, because Semantic Versioning does not cover them.
#[cfg(feature = "internal")]
#[doc(hidden)]
pub use holdfast::archive::v1 as archive;
#[cfg(feature = "internal")]
#[doc(hidden)]
pub use holdfast::log::v1 as log;
#[cfg(feature = "internal")]
#[doc(hidden)]
pub use holdfast::peer::v1 as peer;
pub use holdfast::v1;

impl std::fmt::Debug for v1::KeyringRequest {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("KeyringRequest").field("action", &self.action).field("id", &self.id).finish_non_exhaustive()
    }
}
