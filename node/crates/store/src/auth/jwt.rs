//! JSON web tokens: `--auth-token jwt,sign-method=...`. External services with the keys can issue and verify them.
//!
//! Claims are those of etcd: `username`, `revision` (the auth revision at issue) and `exp`. A token is valid until it
//! expires, its user is deleted or the password changes. (In etcd, any auth change invalidates all tokens.)
//!
//! Members add the claim `history`, which differs between clusters, even if one is restored from a snapshot of the
//! other and has its keys. So no token survives a restore. External services leave it out.

use std::time::Duration;

use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use serde::{Deserialize, Serialize};

use super::keys::{self, Keys};

/// The header is parsed before the signature is checked, into up to 100 times its size. Enough for a few certificates.
const HEADER_BYTES_MAX: usize = 8 * 1024;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    #[error("unknown sign-method: {0:?}; use RS256 to RS512, PS256 to PS512, ES256, ES384, EdDSA or HS256 to HS512")]
    Method(String),
    #[error("invalid {what} for {method:?}: {detail}")]
    Key { what: &'static str, method: String, detail: String },
    #[error("{0}")]
    Missing(&'static str),
    #[error("pub-key and priv-key do not match")]
    KeyMismatch,
}

impl JwtError {
    pub(super) fn key(what: &'static str, method: &str, detail: &impl ToString) -> Self {
        Self::Key { what, method: method.to_owned(), detail: detail.to_string() }
    }
}

#[derive(Clone)]
pub struct Jwt {
    algorithm: Algorithm,
    /// `None` on members that only verify.
    signing_key: Option<EncodingKey>,
    verifying_key: DecodingKey,
    ttl: Duration,
}

impl std::fmt::Debug for Jwt {
    /// Omits the keys.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Jwt").field("algorithm", &self.algorithm).field("ttl", &self.ttl).finish_non_exhaustive()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Claims {
    username: String,
    revision: u64,
    /// Unix seconds.
    exp: u64,
    /// In hexadecimal, because JSON numbers have 53 bits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history: Option<String>,
}

/// A token's claims about its user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtIdentity {
    pub user: String,
    pub auth_revision: u64,
    /// History id of the cluster that issued the token. `None` from external services.
    pub history_id: Option<u64>,
}

impl Jwt {
    /// Contents of PEM files. For HS methods, either one is the shared secret.
    pub fn new(method: &str, public: Option<&[u8]>, private: Option<&[u8]>, ttl: Duration) -> Result<Self, JwtError> {
        let algorithm: Algorithm = method.parse().map_err(|_| JwtError::Method(method.to_owned()))?;
        let Keys { signing_key: sign, verifying_key: check } = match algorithm {
            Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512 => {
                let secret = private
                    .or(public)
                    .ok_or(JwtError::Missing("priv-key missing: HS methods need the shared secret"))?;
                let what = if private.is_some() { "priv-key" } else { "pub-key" };
                if secret.trim_ascii().is_empty() {
                    return Err(JwtError::key(what, method, &"the file is empty; write 32 or more random bytes to it"));
                }
                if secret.trim_ascii_start().starts_with(b"-----BEGIN ") && private.is_none() {
                    return Err(JwtError::key(what, method, &"a public key is no secret; use RS, PS or ES methods"));
                }
                let invalid = |error| JwtError::key(what, method, &error);
                Keys {
                    signing_key: Some(EncodingKey::from_secret(secret).map_err(invalid)?),
                    verifying_key: DecodingKey::from_secret(secret).map_err(invalid)?,
                }
            }
            Algorithm::EdDSA => keys::edwards(public, private, method)?,
            Algorithm::ES256 | Algorithm::ES384 => keys::elliptic(algorithm, public, private, method)?,
            Algorithm::RS256
            | Algorithm::RS384
            | Algorithm::RS512
            | Algorithm::PS256
            | Algorithm::PS384
            | Algorithm::PS512 => keys::rsa(public, private, method)?,
            _ => return Err(JwtError::Method(method.to_owned())),
        };
        let jwt = Self { algorithm, signing_key: sign, verifying_key: check, ttl };
        match jwt.issue(&JwtIdentity { user: String::new(), auth_revision: 0, history_id: None }, 0) {
            Some(text) if jwt.verify(&text, 0).is_none() => Err(JwtError::KeyMismatch),
            None if jwt.signing_key.is_some() => Err(JwtError::key("priv-key", method, &"cannot sign")),
            Some(_) | None => Ok(jwt),
        }
    }

    /// Issues a token. `None` on members that only verify.
    pub fn issue(&self, identity: &JwtIdentity, now_unix_ms: u64) -> Option<String> {
        let claims = Claims {
            username: identity.user.clone(),
            revision: identity.auth_revision,
            exp: now_unix_ms / 1000 + self.ttl.as_secs(),
            history: identity.history_id.map(|id| format!("{id:016x}")),
        };
        jsonwebtoken::encode(&Header::new(self.algorithm), &claims, self.signing_key.as_ref()?).ok()
    }

    /// The token's claims, if it is valid.
    pub fn verify(&self, text: &str, now_unix_ms: u64) -> Option<JwtIdentity> {
        // Split from the end, as the library does.
        if text.rsplitn(3, '.').nth(2)?.len() > HEADER_BYTES_MAX {
            return None;
        }
        let mut validation = Validation::new(self.algorithm);
        // The library would use the system clock, which is not simulated.
        validation.validate_exp = false;
        validation.validate_aud = false;
        let claims = jsonwebtoken::decode::<Claims>(text, &self.verifying_key, &validation).ok()?.claims;
        let history_id = claims.history.map(|id| u64::from_str_radix(&id, 16)).transpose().ok()?;
        let identity = JwtIdentity { user: claims.username, auth_revision: claims.revision, history_id };
        (now_unix_ms / 1000 < claims.exp).then_some(identity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_that_anyone_knows_is_rejected() {
        for (method, secret) in [("HS256", ""), ("HS512", " \n")] {
            let error = Jwt::new(method, None, Some(secret.as_bytes()), Duration::from_secs(1)).unwrap_err();
            assert!(error.to_string().contains("empty"), "{error}");
        }
        Jwt::new("HS256", Some(b"-----BEGIN PUBLIC KEY-----"), None, Duration::from_secs(1)).unwrap_err();
    }

    fn shared(secret: &[u8]) -> Jwt {
        Jwt::new("HS256", None, Some(secret), Duration::from_secs(300)).unwrap()
    }

    fn user(name: &str, history_id: Option<u64>) -> JwtIdentity {
        JwtIdentity { user: name.to_owned(), auth_revision: 7, history_id }
    }

    #[test]
    fn token_is_valid_until_it_expires() {
        let (jwt, ann) = (shared(b"secret"), user("ann", Some(u64::MAX)));
        let text = jwt.issue(&ann, 1_000_000).unwrap();
        assert_eq!(jwt.verify(&text, 1_000_000), Some(ann.clone()));
        assert_eq!(jwt.verify(&text, 1_299_000), Some(ann));
        assert_eq!(jwt.verify(&text, 1_300_000), None);
        assert_eq!(shared(b"another").verify(&text, 1_000_000), None);
    }

    /// Attackers control the header, so it must not select the algorithm.
    #[test]
    fn token_with_another_algorithm_is_rejected() {
        let other = Jwt::new("HS512", None, Some(b"secret"), Duration::from_secs(300)).unwrap();
        let text = other.issue(&user("root", None), 0).unwrap();
        assert_eq!(shared(b"secret").verify(&text, 0), None);
        assert_eq!(shared(b"secret").verify("eyJhbGciOiJub25lIn0.eyJ1c2VybmFtZSI6InJvb3QifQ.", 0), None);
    }

    #[test]
    fn token_with_a_long_header_is_rejected() {
        let (jwt, claims) =
            (shared(b"secret"), Claims { username: "ann".to_owned(), revision: 7, exp: 1, history: None });
        for (bytes, is_valid) in [(HEADER_BYTES_MAX / 2, true), (HEADER_BYTES_MAX, false)] {
            let header = Header { kid: Some("k".repeat(bytes)), ..Header::new(Algorithm::HS256) };
            let text = jsonwebtoken::encode(&header, &claims, jwt.signing_key.as_ref().unwrap()).unwrap();
            assert_eq!(jwt.verify(&text, 0).is_some(), is_valid, "{bytes}");
        }
    }

    #[test]
    fn invalid_keys_are_rejected_with_the_reason() {
        let failed = |method, public: Option<&[u8]>| {
            Jwt::new(method, public, None, Duration::from_secs(1)).unwrap_err().to_string()
        };
        assert!(failed("RS255", None).contains("RS255"));
        assert!(failed("none", None).contains("none"));
        assert!(failed("RS256", None).contains("pub-key"));
        assert!(failed("ES256", Some(b"nonsense")).starts_with("invalid pub-key"));
    }
}
