//! Basic types: identifiers, key ranges, log positions, limits, conditions, feature levels, the value checksum.
//!
//! Newtypes prevent confusion: a [`Revision`] is not a log index, a [`LeaseId`] is not a [`MemberId`].

mod checksum;
mod conditions;
mod derive_id;
mod feature_level;
mod ids;
mod limits;
mod priority;
mod range;
mod rfc3339;
mod size;
mod tls;
mod url;

pub use checksum::value_checksum;
pub use conditions::{Condition, Conditions};
pub use derive_id::{derive_cluster_id, derive_member_id};
pub use feature_level::{FeatureLevel, UnsupportedLevel};
pub use holdfast_proto::v1::MemberRole;
pub use ids::{ClusterId, LeaseId, LogId, MemberId, Revision, Vote};
pub use limits::{DELETED_KEY_MEMORY_BYTES, DELETED_KEY_PART_BYTES, Limits, ScrubLimits, deletion_weight};
pub use priority::{Priority, RequestClass};
pub use range::{KeyRange, RangeEnd, key_after};
pub use rfc3339::Rfc3339;
pub use size::ByteSize;
pub use tls::{
    AllowedCertNames, ClientCertPolicy, KeyPairFiles, PortTlsSettings, ServerCertSource, TlsSettings, TlsVersion,
    UserNameField,
};
pub use url::{has_tls, is_local, unix_socket_path};
