//! Simple tokens: signed texts that identify a user on every member.
//!
//! etcd keeps a table of tokens on each member. Here tokens contain their claims, so no table can fill up, be lost in a
//! restart or differ between members.
//!
//! ```text
//! base64url( credential revision u64 | issued at, Unix ms u64 | log index u64 | nonce u64 | user )
//!   "." base64url( HMAC-SHA256 of the claims, with the replicated secret )
//!   "." base64url( the member's public key | its Ed25519 signature of the text before )      from feature level 5 on
//! ```
//!
//! The archive has everything that is replicated, so the HMAC proves nothing against its readers. The signature does:
//! only the public key is replicated, and the private one never leaves the memory of its member.
//!
//! A token becomes invalid when the user's password changes or the user is deleted (other credential revision), when
//! authentication is disabled or the keys are rotated (other secret), and when it expires, which the caller checks.

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit as _, Mac};
use sha2::{Digest as _, Sha256};

/// Length of the secret in bytes.
pub const SIMPLE_SECRET_BYTES: usize = 32;

/// Length of a member's public key in bytes.
pub(super) const PUBLIC_KEY_BYTES: usize = 32;

const HEAD_BYTES: usize = 32;
/// Longer texts are rejected.
const TEXT_BYTES_MAX: usize = 4096;

/// The key with which one member signs tokens.
pub struct TokenKey(Ed25519KeyPair);

impl TokenKey {
    /// Only the member has `seed`. The key changes with the replicated `secret`.
    pub fn derive(seed: &[u8], secret: &[u8]) -> Self {
        let private_key = mac(seed, secret).finalize().into_bytes();
        Self(Ed25519KeyPair::from_seed_unchecked(&private_key).expect("any 32 bytes are a private key"))
    }

    pub fn public_key(&self) -> &[u8] {
        self.0.public_key().as_ref()
    }

    /// Appends the signature to a text of [`SimpleToken::to_text`].
    pub fn sign(&self, text: &str) -> String {
        let signature = self.0.sign(text.as_bytes());
        format!("{text}.{}", URL_SAFE_NO_PAD.encode([self.public_key(), signature.as_ref()].concat()))
    }

    /// The public key that has signed a token. `None` without a valid signature. Takes about 50 µs.
    pub fn signer_of(text: &str) -> Option<Vec<u8>> {
        let (signed, last) = text.rsplit_once('.')?;
        let last = URL_SAFE_NO_PAD.decode(last).ok()?;
        let (public_key, signature) = last.split_at_checked(PUBLIC_KEY_BYTES)?;
        UnparsedPublicKey::new(&ED25519, public_key).verify(signed.as_bytes(), signature).ok()?;
        Some(public_key.to_vec())
    }
}

/// The digest of a token's whole text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenId([u8; 32]);

impl TokenId {
    pub fn of(text: &str) -> Self {
        Self(Sha256::digest(text).into())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimpleToken {
    pub user: String,
    /// Credential revision of the user at issue.
    pub credential_revision: u64,
    pub issued_unix_ms: u64,
    /// Applied log index of the issuer. Members behind it must catch up before verifying.
    pub index: u64,
    /// Distinguishes tokens issued at the same time.
    pub nonce: u64,
}

impl SimpleToken {
    pub fn to_text(&self, secret: &[u8]) -> String {
        let bytes = self.to_bytes();
        let signature = mac(secret, &bytes).finalize().into_bytes();
        format!("{}.{}", URL_SAFE_NO_PAD.encode(bytes), URL_SAFE_NO_PAD.encode(signature))
    }

    /// The claims, if the HMAC is valid. The caller checks the member's signature.
    pub fn verify(text: &str, secret: &[u8]) -> Option<Self> {
        let (claims, signature) = parts(text)?;
        // Anyone could sign with the empty secret, used while authentication is disabled.
        if secret.is_empty() {
            return None;
        }
        // Constant-time comparison.
        mac(secret, &claims).verify_slice(&signature).ok()?;
        Self::from_bytes(&claims)
    }

    /// Log index of an unverified token. Use it only to decide whether to catch up.
    pub fn claimed_index(text: &str) -> Option<u64> {
        let (claims, _) = parts(text)?;
        Some(Self::from_bytes(&claims)?.index)
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEAD_BYTES + self.user.len());
        for number in [self.credential_revision, self.issued_unix_ms, self.index, self.nonce] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(self.user.as_bytes());
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (head, user) = bytes.split_at_checked(HEAD_BYTES)?;
        let number = |at: usize| Some(u64::from_le_bytes(head.get(at * 8..at * 8 + 8)?.try_into().ok()?));
        Some(Self {
            user: std::str::from_utf8(user).ok()?.to_owned(),
            credential_revision: number(0)?,
            issued_unix_ms: number(1)?,
            index: number(2)?,
            nonce: number(3)?,
        })
    }
}

fn parts(text: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    if text.len() > TEXT_BYTES_MAX {
        return None;
    }
    let mut parts = text.split('.').map(|part| URL_SAFE_NO_PAD.decode(part).ok());
    Some((parts.next()??, parts.next()??))
}

pub(super) fn mac(secret: &[u8], bytes: &[u8]) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC takes a key of any length");
    mac.update(bytes);
    mac
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> SimpleToken {
        SimpleToken { user: "ann".to_owned(), credential_revision: 3, issued_unix_ms: 1000, index: 7, nonce: 9 }
    }

    #[test]
    fn verified_token_returns_its_claims() {
        let text = token().to_text(b"secret");
        assert_eq!(SimpleToken::verify(&text, b"secret"), Some(token()));
        assert_eq!(SimpleToken::claimed_index(&text), Some(7));
    }

    #[test]
    fn signature_covers_the_claims_and_names_its_key() {
        let key = TokenKey::derive(b"seed", b"secret");
        let (unsigned, forged) = (token(), SimpleToken { user: "root".to_owned(), ..token() });
        let [unsigned, forged] = [unsigned, forged].map(|token| token.to_text(b"secret"));
        let text = key.sign(&unsigned);
        assert_eq!(SimpleToken::verify(&text, b"secret"), Some(token()));
        assert_eq!(TokenKey::signer_of(&text).as_deref(), Some(key.public_key()));
        assert_eq!(TokenKey::signer_of(&unsigned), None);
        assert_eq!(TokenKey::signer_of(&text.replace(&unsigned, &forged)), None);
        assert_ne!(TokenKey::derive(b"seed", b"rotated").public_key(), key.public_key());
    }

    #[test]
    fn empty_secret_verifies_no_token() {
        let token =
            SimpleToken { user: "root".to_owned(), credential_revision: 1, issued_unix_ms: 1, index: 1, nonce: 1 };
        assert_eq!(SimpleToken::verify(&token.to_text(b""), b""), None);
        assert_eq!(SimpleToken::verify(&token.to_text(b"secret"), b"secret"), Some(token));
    }

    #[test]
    fn forged_or_modified_token_is_rejected() {
        let text = token().to_text(b"secret");
        assert_eq!(SimpleToken::verify(&text, b"another"), None);
        let (claims, signature) = text.split_once('.').unwrap();
        let forged = SimpleToken { user: "root".to_owned(), ..token() }.to_text(b"guess");
        let (forged, _) = forged.split_once('.').unwrap();
        for text in [
            format!("{forged}.{signature}"),
            format!("{claims}."),
            claims.to_owned(),
            format!("{claims}.{}", &signature[1..]),
            String::new(),
            ".".to_owned(),
            "a".repeat(10_000),
        ] {
            assert_eq!(SimpleToken::verify(&text, b"secret"), None, "{text}");
        }
    }
}
