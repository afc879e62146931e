//! Parses `--auth-token` and `--audit-log-path`.

use std::path::PathBuf;
use std::time::Duration;

use holdfast_store::auth::TokenSettings;

use super::values::{self, InvalidValue};
use crate::api::{AuditRetention, AuditSettings};

const EXPECTED_FORMAT: &str = "simple, or jwt,sign-method=METHOD,pub-key=FILE,priv-key=FILE,ttl=DURATION";

/// Parses etcd's format: the token type, then options, separated by commas.
pub fn tokens(text: &str, simple_ttl: Duration) -> Result<TokenSettings, InvalidValue> {
    let mut parts = text.trim().split(',').map(str::trim);
    let kind = parts.next().unwrap_or_default();
    let options: Vec<(&str, &str)> = parts.map(|part| part.split_once('=').unwrap_or((part, ""))).collect();
    match kind {
        "" | "simple" if options.is_empty() => Ok(TokenSettings::Simple { ttl: simple_ttl }),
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
            "pub-key" => public_key = Some(file(value)?),
            "priv-key" => private_key = Some(file(value)?),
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

fn file(text: &str) -> Result<PathBuf, InvalidValue> {
    std::path::absolute(text).or_else(|_| values::expected("a file"))
}

/// `stderr`, or a file; empty means off.
pub fn audit(text: &str, retention: AuditRetention) -> Result<AuditSettings, InvalidValue> {
    match text.trim() {
        "" => Ok(AuditSettings::Off),
        "stderr" => Ok(AuditSettings::Stderr),
        path => Ok(AuditSettings::File { path: file(path)?, retention }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(300);

    #[test]
    fn etcd_auth_token_syntax_is_parsed() {
        assert_eq!(tokens("simple", TTL), Ok(TokenSettings::Simple { ttl: TTL }));
        let jwt = tokens("jwt,pub-key=/k/pub.pem,priv-key=/k/key.pem,sign-method=RS256,ttl=10m", TTL);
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
            assert!(tokens(text, TTL).is_err(), "{text}");
        }
        let rejected = tokens("jwt,sign-metod=HS256", TTL).unwrap_err();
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
