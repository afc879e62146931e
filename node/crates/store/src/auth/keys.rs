//! Parses keys in the formats that etcd accepts: PEM files with a public key, a certificate, or a private key in
//! PKCS#1, PKCS#8 or SEC 1. A private key alone verifies tokens too.

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, EcdsaSigningAlgorithm,
    Ed25519KeyPair, KeyPair as _,
};
use holdfast_proto::pem::{self, Pem};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey};

use super::jwt::JwtError;

pub(super) struct Keys {
    pub signing_key: Option<EncodingKey>,
    pub verifying_key: DecodingKey,
}

/// DER-encoded object identifiers: elliptic curve key, P-256, P-384.
const EC_KEY: [u8; 9] = [0x06, 0x07, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 0x02, 0x01];
const P256: [u8; 10] = [0x06, 0x08, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 0x03, 0x01, 0x07];
const P384: [u8; 7] = [0x06, 0x05, 0x2B, 0x81, 0x04, 0x00, 0x22];
/// DER: version 0, tag of a sequence, tag of an octet string.
const VERSION_0: [u8; 3] = [0x02, 0x01, 0x00];
const SEQUENCE: u8 = 0x30;
const OCTETS: u8 = 0x04;

pub(super) fn rsa(public: Option<&[u8]>, private: Option<&[u8]>, method: &str) -> Result<Keys, JwtError> {
    let unreadable = |what| move |error: jsonwebtoken::errors::Error| JwtError::key(what, method, &error);
    let private = private.map(|file| private_key(file, method)).transpose()?;
    let sign = private.as_ref().map(|key| EncodingKey::from_rsa_pem(key.to_string().as_bytes()));
    let sign = sign.transpose().map_err(unreadable("priv-key"))?;
    let check = match (public, private) {
        (Some(public), _) => DecodingKey::from_rsa_pem(&public_key(public, method)?).map_err(unreadable("pub-key"))?,
        (None, Some(private)) => {
            let pair = match private.tag() {
                "RSA PRIVATE KEY" => aws_lc_rs::rsa::KeyPair::from_der(private.contents()),
                _ => aws_lc_rs::rsa::KeyPair::from_pkcs8(private.contents()),
            };
            let pair = pair.map_err(|error| JwtError::key("priv-key", method, &error))?;
            DecodingKey::from_rsa_der(pair.public_key().as_ref())
        }
        (None, None) => return Err(JwtError::Missing("no pub-key or priv-key: cannot check tokens")),
    };
    Ok(Keys { signing_key: sign, verifying_key: check })
}

pub(super) fn elliptic(
    algorithm: Algorithm,
    public: Option<&[u8]>,
    private: Option<&[u8]>,
    method: &str,
) -> Result<Keys, JwtError> {
    let (curve, signing): (&[u8], &'static EcdsaSigningAlgorithm) = match algorithm {
        Algorithm::ES384 => (&P384, &ECDSA_P384_SHA384_FIXED_SIGNING),
        _ => (&P256, &ECDSA_P256_SHA256_FIXED_SIGNING),
    };
    let private = private
        .map(|private| {
            let key = private_key(private, method)?;
            let der = if key.tag() == "EC PRIVATE KEY" { pkcs8(curve, key.contents()) } else { key.into_contents() };
            EcdsaKeyPair::from_pkcs8(signing, &der)
                .map(|pair| (pair, der))
                .map_err(|error| JwtError::key("priv-key", method, &error))
        })
        .transpose()?;
    let check = match (public, &private) {
        (Some(public), _) => DecodingKey::from_ec_pem(&public_key(public, method)?)
            .map_err(|error| JwtError::key("pub-key", method, &error))?,
        (None, Some((pair, _))) => DecodingKey::from_ec_der(pair.public_key().as_ref()),
        (None, None) => return Err(JwtError::Missing("no pub-key or priv-key: cannot check tokens")),
    };
    Ok(Keys { signing_key: private.map(|(_, der)| EncodingKey::from_ec_der(&der)), verifying_key: check })
}

/// Ed25519: private key in PKCS#8, public key in SubjectPublicKeyInfo.
pub(super) fn edwards(public: Option<&[u8]>, private: Option<&[u8]>, method: &str) -> Result<Keys, JwtError> {
    let private = private
        .map(|private| {
            let der = private_key(private, method)?.into_contents();
            Ed25519KeyPair::from_pkcs8_maybe_unchecked(&der)
                .map(|pair| (pair, der))
                .map_err(|error| JwtError::key("priv-key", method, &error))
        })
        .transpose()?;
    let check = match (public, &private) {
        (Some(public), _) => DecodingKey::from_ed_pem(&public_key(public, method)?)
            .map_err(|error| JwtError::key("pub-key", method, &error))?,
        (None, Some((pair, _))) => DecodingKey::from_ed_der(pair.public_key().as_ref()),
        (None, None) => return Err(JwtError::Missing("no pub-key or priv-key: cannot check tokens")),
    };
    Ok(Keys { signing_key: private.map(|(_, der)| EncodingKey::from_ed_der(&der)), verifying_key: check })
}

fn private_key(file: &[u8], method: &str) -> Result<Pem, JwtError> {
    pem::private_key(file).map_err(|reason| JwtError::key("priv-key", method, &reason))
}

/// The first block, as plain PEM.
fn public_key(file: &[u8], method: &str) -> Result<Vec<u8>, JwtError> {
    let blocks = pem::blocks(file).map_err(|reason| JwtError::key("pub-key", method, &reason))?;
    let first = blocks.first().ok_or_else(|| JwtError::key("pub-key", method, &"not a PEM file"))?;
    Ok(first.to_string().into_bytes())
}

/// Converts a SEC 1 key, which may not name its curve, to PKCS#8, which does.
fn pkcs8(curve: &[u8], sec1: &[u8]) -> Vec<u8> {
    let algorithm = der(SEQUENCE, &[&EC_KEY, curve].concat());
    der(SEQUENCE, &[VERSION_0.as_slice(), &algorithm, &der(OCTETS, sec1)].concat())
}

/// Encodes a DER value. Keys are shorter than 64 KiB.
fn der(tag: u8, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(value.len()).unwrap_or(u16::MAX).to_be_bytes();
    let head: &[u8] = match length {
        [0, short @ 0..=0x7F] => &[tag, short],
        [0, medium] => &[tag, 0x81, medium],
        [high, low] => &[tag, 0x82, high, low],
    };
    [head, value].concat()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use aws_lc_rs::rand::SystemRandom;

    use super::*;
    use crate::auth::jwt::{Jwt, JwtIdentity};

    fn to_pem(label: &str, der: &[u8]) -> Vec<u8> {
        format!("\u{feff}{}", Pem::new(label, der)).into_bytes()
    }

    /// A new key in PKCS#8, and the SEC 1 key that it contains.
    fn generated(signing: &'static EcdsaSigningAlgorithm) -> (Vec<u8>, Vec<u8>) {
        let whole = EcdsaKeyPair::generate_pkcs8(signing, &SystemRandom::new()).unwrap().as_ref().to_vec();
        let inner = whole.windows(5).position(|bytes| bytes[0] == SEQUENCE && bytes[2..] == [0x02, 0x01, 0x01]);
        let inner =
            inner.or_else(|| whole.windows(6).position(|at| at[0] == SEQUENCE && at[3..] == [0x02, 0x01, 0x01]));
        let sec1 = whole[inner.unwrap()..].to_vec();
        (whole, sec1)
    }

    fn ann() -> JwtIdentity {
        JwtIdentity { user: "ann".to_owned(), auth_revision: 7, history_id: None }
    }

    fn is_accepted(by: &Jwt, from: &Jwt) -> bool {
        by.verify(&from.issue(&ann(), 1_000).unwrap(), 2_000) == Some(ann())
    }

    #[test]
    fn private_key_alone_suffices_in_pkcs8_and_sec1() {
        for (method, signing) in
            [("ES256", &ECDSA_P256_SHA256_FIXED_SIGNING), ("ES384", &ECDSA_P384_SHA384_FIXED_SIGNING)]
        {
            let (whole, sec1) = generated(signing);
            let with = |pem: &[u8]| Jwt::new(method, None, Some(pem), Duration::from_secs(60)).unwrap();
            let (one, other) = (with(&to_pem("PRIVATE KEY", &whole)), with(&to_pem("EC PRIVATE KEY", &sec1)));
            assert!(is_accepted(&one, &one) && is_accepted(&one, &other) && is_accepted(&other, &one), "{method}");
        }
    }

    #[test]
    fn mismatched_key_pair_is_rejected() {
        let signing = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let (own, others) = (generated(signing).0, generated(signing).0);
        let pair = EcdsaKeyPair::from_pkcs8(signing, &others).unwrap();
        // SubjectPublicKeyInfo: the algorithm, then the point as a bit string.
        let bits = der(0x03, &[&[0], pair.public_key().as_ref()].concat());
        let public = der(SEQUENCE, &[der(SEQUENCE, &[EC_KEY.as_slice(), &P256].concat()), bits].concat());
        let public = to_pem("PUBLIC KEY", &public);
        let jwt = |private: &[u8]| {
            Jwt::new("ES256", Some(&public), Some(&to_pem("PRIVATE KEY", private)), Duration::from_secs(60))
        };
        assert!(jwt(&others).is_ok());
        assert_eq!(jwt(&own).unwrap_err(), JwtError::KeyMismatch);
    }

    /// The private key is in the format of `openssl genpkey -algorithm ed25519` (RFC 8410).
    #[test]
    fn ed25519_private_key_signs_and_public_key_verifies() {
        let seed = |byte: u8| {
            let mut key =
                vec![0x30, 0x2E, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2B, 0x65, 0x70, 0x04, 0x22, 4, 32];
            key.extend([byte; 32]);
            key
        };
        let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&seed(1)).unwrap();
        let mut public = vec![0x30, 0x2A, 0x30, 0x05, 0x06, 0x03, 0x2B, 0x65, 0x70, 0x03, 0x21, 0x00];
        public.extend_from_slice(pair.public_key().as_ref());
        let public = to_pem("PUBLIC KEY", &public);
        let private = |byte: u8| to_pem("PRIVATE KEY", &seed(byte));
        let jwt =
            |public: Option<&[u8]>, private: Option<&[u8]>| Jwt::new("EdDSA", public, private, Duration::from_secs(60));
        let alone = jwt(None, Some(&private(1))).unwrap();
        let whole = jwt(Some(&public), Some(&private(1))).unwrap();
        let checks = jwt(Some(&public), None).unwrap();
        assert!(is_accepted(&alone, &whole) && is_accepted(&whole, &alone) && is_accepted(&checks, &alone));
        assert!(!is_accepted(&checks, &jwt(None, Some(&private(2))).unwrap()));
        assert_eq!(checks.issue(&ann(), 1_000), None);
        assert_eq!(jwt(Some(&public), Some(&private(2))).unwrap_err(), JwtError::KeyMismatch);
        assert!(jwt(None, None).is_err() && jwt(None, Some(b"nonsense")).is_err());
    }

    #[test]
    fn der_lengths_are_encoded() {
        for (length, head) in [(5, vec![4, 5]), (200, vec![4, 0x81, 200]), (300, vec![4, 0x82, 1, 44])] {
            assert!(der(OCTETS, &vec![0; length]).starts_with(&head), "{length}");
        }
    }
}
