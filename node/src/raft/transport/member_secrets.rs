//! Proves which member has passed a client's call on. The ID in an envelope does not, because member IDs are public.
//!
//! Each member draws a secret at its start, and answers every Hello with the digest. Its peers dial its peer URL for
//! that, so the proof is as good as the control of this URL, as in XMPP's server dialback (XEP-0220).

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

const SECRET_WORDS: usize = 2;

pub struct MemberSecrets {
    own: Bytes,
    digests: Mutex<BTreeMap<MemberId, Bytes>>,
}

impl MemberSecrets {
    pub(super) fn generate() -> Self {
        let own = (0..SECRET_WORDS).flat_map(|_| rt::random_u64().to_le_bytes()).collect();
        Self { own, digests: Mutex::default() }
    }

    pub fn own(&self) -> Bytes {
        self.own.clone()
    }

    pub fn own_digest(&self) -> Bytes {
        Bytes::copy_from_slice(&Sha256::digest(&self.own))
    }

    /// For an answer from the member's peer URL.
    pub fn record_digest(&self, member: MemberId, digest: &[u8]) {
        // A copy, which keeps no buffer of the connection.
        self.digests.lock().insert(member, Bytes::copy_from_slice(digest));
    }

    pub fn is_secret_of(&self, member: MemberId, secret: &[u8]) -> bool {
        self.digests.lock().get(&member).is_some_and(|digest| digest[..] == Sha256::digest(secret)[..])
    }

    pub(crate) fn retain(&self, is_member: impl Fn(MemberId) -> bool) {
        self.digests.lock().retain(|member, _| is_member(*member));
    }
}
