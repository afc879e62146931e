//! `kubernetes secrets`: keeps CAs, certificates and root's password in Secrets.
//!
//! CAs and the password are immutable Secrets, so of two Jobs that create one, the second fails and reads it.

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use rand::distr::{Alphanumeric, SampleString as _};
use serde_json::{Value, json};

use super::api::{Api, text};
use super::certificates::{CertificateSpec, PemPair, is_safe_step, new_ca};
use super::kept_metadata;
use crate::failure::Failure;
use crate::output::line;

const PASSWORD_CHARS: usize = 32;

#[derive(Debug, Args)]
pub(crate) struct SecretsArgs {
    /// Name of the StatefulSet, for the label holdfast/cluster
    name: String,
    /// A certificate: an object with secret, caSecrets, commonName, hosts and usages. May be repeated
    #[arg(long, value_name = "JSON", value_parser = |json: &str| serde_json::from_str::<CertificateSpec>(json))]
    certificate: Vec<CertificateSpec>,
    /// A Secret that gets a random password
    #[arg(long, value_name = "NAME")]
    password_secret: Option<String>,
}

pub(super) async fn ensure(api: &Api, args: &SecretsArgs) -> Result<(), Failure> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    for spec in &args.certificate {
        let mut cas = Vec::new();
        for name in &spec.ca_secrets {
            cas.push(ensure_ca(api, args, name, now).await?);
        }
        let ca = cas.first().ok_or_else(|| Failure::error(format!("no CA for Secret {}", spec.secret)))?;
        let bundle: String = cas.iter().map(|ca| ca.certificate.as_str()).collect();
        let old = api.get(&api.path("secrets", &spec.secret)).await?.unwrap_or_default();
        if !is_safe_step(&field(&old, "ca.crt"), &bundle) {
            return Err(Failure::error(format!(
                "the CA of Secret {} would change at once, and connections would fail; see \
                 docs/start/helm.md#changing-a-ca, or delete that Secret",
                spec.secret
            )));
        }
        if field(&old, "ca.crt") != bundle || !spec.is_met_by(&field(&old, "tls.crt"), now) {
            let new = spec.issue(ca, now).map_err(|error| issue_failed(&spec.secret, &error))?;
            let data = json!({
                "ca.crt": encode(&bundle),
                "tls.crt": encode(&new.certificate),
                "tls.key": encode(&new.key),
            });
            store(api, args, &spec.secret, json!({ "type": "kubernetes.io/tls", "data": data })).await?;
        }
    }
    if let Some(name) = &args.password_secret
        && api.get(&api.path("secrets", name)).await?.is_none()
    {
        let password = Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_CHARS);
        store(api, args, name, json!({ "immutable": true, "data": { "password": encode(&password) } })).await?;
    }
    line("All Secrets are up to date")
}

async fn ensure_ca(api: &Api, args: &SecretsArgs, name: &str, now: Duration) -> Result<PemPair, Failure> {
    if let Some(secret) = api.get(&api.path("secrets", name)).await? {
        return Ok(PemPair { certificate: field(&secret, "tls.crt"), key: field(&secret, "tls.key") });
    }
    let ca = new_ca(name, now).map_err(|error| issue_failed(name, &error))?;
    let data = json!({ "tls.crt": encode(&ca.certificate), "tls.key": encode(&ca.key) });
    store(api, args, name, json!({ "type": "kubernetes.io/tls", "immutable": true, "data": data })).await?;
    Ok(ca)
}

async fn store(api: &Api, args: &SecretsArgs, name: &str, mut secret: Value) -> Result<(), Failure> {
    (secret["apiVersion"], secret["kind"], secret["metadata"]) =
        (json!("v1"), json!("Secret"), kept_metadata(name, &args.name));
    api.apply(&api.path("secrets", name), &secret).await?;
    line(&format!("Secret {name} written"))
}

fn encode(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Empty if the Secret lacks the key.
fn field(secret: &Value, key: &str) -> String {
    String::from_utf8_lossy(&BASE64_STANDARD.decode(text(&secret["data"][key])).unwrap_or_default()).into_owned()
}

fn issue_failed(secret: &str, error: &rcgen::Error) -> Failure {
    Failure::error(format!("certificate for Secret {secret} not issued: {error}"))
}
