//! Settings of authentication and of the audit log.

use std::time::Duration;

use holdfast_store::auth::{AuthSettings, TokenSettings};

use super::flags::AuthFlags;
use super::values::{self, InvalidValue, path};
use crate::api::{AuditRetention, AuditSettings};

const EXPECTED_FORMAT: &str = "simple, or jwt,sign-method=METHOD,pub-key=FILE,priv-key=FILE,ttl=DURATION";

pub(super) fn settings(flags: &AuthFlags) -> AuthSettings {
    let tokens = match flags.auth_token.clone() {
        TokenSettings::Simple { .. } => TokenSettings::Simple { ttl: Duration::from_secs(flags.auth_token_ttl) },
        jwt @ TokenSettings::Jwt { .. } => jwt,
    };
    AuthSettings { tokens, hash_cost: flags.bcrypt_cost as u32 }
}

pub(super) fn audit_settings(flags: &AuthFlags) -> Result<AuditSettings, InvalidValue> {
    let retention = AuditRetention {
        bytes_max: flags.audit_log_max_bytes,
        files_max: flags.audit_log_max_files,
        age_max: Some(flags.audit_log_max_age).filter(|age| !age.is_zero()),
    };
    audit(flags.audit_log_path.as_deref().unwrap_or_default(), retention)
}

/// Parses etcd's format: the token type, then options, separated by commas.
pub fn tokens(text: &str) -> Result<TokenSettings, InvalidValue> {
    let mut parts = text.trim().split(',').map(str::trim);
    let kind = parts.next().unwrap_or_default();
    let options: Vec<(&str, &str)> = parts.map(|part| part.split_once('=').unwrap_or((part, ""))).collect();
    match kind {
        "" | "simple" if options.is_empty() => Ok(TokenSettings::Simple { ttl: TokenSettings::SIMPLE_TTL }),
        "jwt" => jwt(&options),
        _ => values::expected(EXPECTED_FORMAT),
    }
}

fn jwt(options: &[(&str, &str)]) -> Result<TokenSettings, InvalidValue> {
    let (mut method, mut public_key, mut private_key) = (None, None, None);
    let mut ttl = TokenSettings::JWT_TTL;
    for (name, value) in options {
        if value.is_empty() {
            return values::expected(format!("a value for {name:?}; {EXPECTED_FORMAT}"));
        }
        match *name {
            "sign-method" => method = Some((*value).to_owned()),
            "pub-key" => public_key = Some(path(value)?),
            "priv-key" => private_key = Some(path(value)?),
            "ttl" => {
                ttl = values::duration(value)?;
                if ttl < Duration::from_secs(1) {
                    return values::expected("a ttl of a second or more");
                }
            }
            _ => return values::expected(format!("no option {name:?}; {EXPECTED_FORMAT}")),
        }
    }
    let Some(method) = method else { return values::expected(format!("a sign-method; {EXPECTED_FORMAT}")) };
    if public_key.is_none() && private_key.is_none() {
        return values::expected(format!("a key to check tokens with; {EXPECTED_FORMAT}"));
    }
    Ok(TokenSettings::Jwt { method, public_key, private_key, ttl })
}

/// `stderr`, or a file; empty means off.
fn audit(text: &str, retention: AuditRetention) -> Result<AuditSettings, InvalidValue> {
    match text.trim() {
        "" => Ok(AuditSettings::Off),
        "stderr" => Ok(AuditSettings::Stderr),
        file => Ok(AuditSettings::File { path: path(file)?, retention }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(300);

    #[test]
    fn etcd_auth_token_syntax_is_parsed() {
        assert_eq!(tokens("simple"), Ok(TokenSettings::Simple { ttl: TTL }));
        let jwt = tokens("jwt,pub-key=/k/pub.pem,priv-key=/k/key.pem,sign-method=RS256,ttl=10m");
        let expected = TokenSettings::Jwt {
            method: "RS256".to_owned(),
            public_key: Some("/k/pub.pem".into()),
            private_key: Some("/k/key.pem".into()),
            ttl: Duration::from_secs(600),
        };
        assert_eq!(jwt, Ok(expected));
    }

    #[test]
    fn invalid_auth_token_is_rejected_naming_the_option() {
        for text in ["basic", "jwt", "jwt,sign-method=RS256", "simple,ttl=5", "jwt,sign-method=HS256,priv-key="] {
            assert!(tokens(text).is_err(), "{text}");
        }
        let rejected = tokens("jwt,sign-metod=HS256").unwrap_err();
        assert!(rejected.0.contains("sign-metod"), "{rejected:?}");
    }

    #[test]
    fn audit_log_destination_is_parsed() {
        let retention = AuditRetention::default();
        assert_eq!(audit("", retention), Ok(AuditSettings::Off));
        assert_eq!(audit("stderr", retention), Ok(AuditSettings::Stderr));
        assert_eq!(audit("/a/b", retention), Ok(AuditSettings::File { path: "/a/b".into(), retention }));
    }
}
