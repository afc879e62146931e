//! Starts that fail because of invalid certificate files.

use std::path::Path;
use std::time::Duration;

use holdfast_jepsen::testbed::process::{holdfast_bin, run};

use super::authority::{Pair, Validity};
use super::fixture::TlsFixture;

const LIMIT: Duration = Duration::from_secs(20);
const EXIT_START_FAILED: i32 = 1;

/// Certificate, key, another flag with its file, and words of the error message.
type Row<'f> = (&'f Path, &'f Path, Option<(&'f str, &'f Path)>, [&'f str; 2]);

#[test]
fn invalid_tls_settings_fail_startup_with_reason() {
    let fixture = TlsFixture::new();
    let hosts = ["127.0.0.1".to_owned()];
    let good = fixture.authority.issue("n1", &hosts);
    let other = fixture.authority.issue("n2", &hosts);
    let over = fixture.authority.issue_valid("over", &hosts, Validity::Over);
    let missing = fixture.path("missing.pem");
    let text = fixture.path("text.pem");
    std::fs::write(&text, "hello").expect("a file can be written");
    let locked = fixture.path("locked.pem");
    std::fs::write(&locked, "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n")
        .expect("a file can be written");
    let cut = fixture.path("cut.pem");
    std::fs::write(&cut, fixture.authority.pem() + &fixture.authority.pem()[100..]).expect("a file can be written");
    let Pair { certificate, key, .. } = &good;
    let rows: [Row<'_>; 9] = [
        (&missing, key, None, ["missing.pem", "TLS file unreadable"]),
        (&text, key, None, ["text.pem", "no certificate"]),
        (certificate, &text, None, ["text.pem", "no private key"]),
        (certificate, &locked, None, ["locked.pem", "private key encrypted"]),
        (certificate, &other.key, None, ["certificate and key do not match", "n2"]),
        (&over.certificate, &over.key, None, ["certificate expired", "over"]),
        (certificate, key, Some(("trusted-ca-file", &text)), ["text.pem", "no certificate"]),
        (certificate, key, Some(("trusted-ca-file", &cut)), ["cut.pem", "cut off"]),
        (certificate, key, Some(("client-crl-file", &text)), ["text.pem", "no revocation list"]),
    ];
    for (certificate, key, further, words) in rows {
        let mut args: Vec<String> = ["serve", "--listen-client-urls=https://127.0.0.1:0", "--listen-peer-urls"]
            .iter()
            .map(|word| (*word).to_owned())
            .collect();
        args.push("http://127.0.0.1:0".to_owned());
        args.push(format!("--data-dir={}", fixture.path("data").display()));
        args.push(format!("--cert-file={}", certificate.display()));
        args.push(format!("--key-file={}", key.display()));
        if let Some((flag, file)) = further {
            if flag != "trusted-ca-file" {
                args.push(format!("--trusted-ca-file={}", fixture.authority.file().display()));
            }
            args.push(format!("--{flag}={}", file.display()));
        }
        let ran = run(&holdfast_bin(), &args, "", LIMIT);
        assert_eq!(ran.code, Some(EXIT_START_FAILED), "{}", ran.combined_output());
        for word in words {
            assert!(
                ran.combined_output().contains(word),
                "expected {word:?} in the output:\n{}",
                ran.combined_output()
            );
        }
    }
    assert!(!fixture.path("data").exists(), "a rejected start leaves nothing behind");
}
