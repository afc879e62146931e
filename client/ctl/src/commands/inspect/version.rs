//! One put or deletion of a key, as `ls`, `history` and `diff` get it.

use holdfast_client::proto::v1::KeyVersion;

use crate::output::{Object, to_json};

pub(super) fn revision(version: &KeyVersion) -> i64 {
    version.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// `None` for a deletion.
pub(super) fn value(version: &KeyVersion) -> Option<&[u8]> {
    version.kv.as_ref().filter(|_| !version.is_deletion).map(|kv| &kv.value[..])
}

/// Whether the key did not exist before.
pub(super) fn is_creation(version: &KeyVersion) -> bool {
    version.kv.as_ref().is_some_and(|kv| kv.version == 1)
}

pub(super) fn object(version: &KeyVersion) -> Object {
    Object::default()
        .message("kv", version.kv.as_ref())
        .always("is_deletion", version.is_deletion)
        .always("value_bytes", version.value_bytes)
        .message("author", version.author.as_ref())
}

to_json!(KeyVersion: version => object(version));
