//! Client certificates that etcd accepts, and webpki alone does not.
//!
//! rcgen cannot make those in `forms/`, which are valid until 2120. They are from `openssl ca` 3.0, with keys of
//! P-521: one without extensions, and the others with `-md sha512` and `-md sha224`.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa};
use rustls::version::{TLS12, TLS13};

use super::authority::{Authority, Pair, Validity};
use super::fixture::{TlsFixture, add_flag, connect, http_get, put_as, start};

#[tokio::test(flavor = "multi_thread")]
async fn unusual_client_certificates_are_verified_or_named() {
    let fixture = TlsFixture::new();
    let (own, ca) = (&fixture.authority, fixture.authority.file());
    let forger = Authority::new(&tempfile::tempdir_in(fixture.folder.path()).expect("a folder").keep(), "ca");
    let stored = |name: &str| Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/process/tls/forms").join(name);
    let version_1 = Pair::of_files(stored("version-1.pem"), stored("key.pem"));
    let other_key = Pair::of_files(stored("version-1.pem"), own.issue("other", &[]).key);
    let sha_512 = Pair::of_files(stored("sha-512.pem"), stored("key.pem"));
    let (mut good, mut bad, mut revoked) = (vec![version_1, sha_512], vec![other_key], Vec::new());
    let forms: [fn(&mut CertificateParams); 2] = [
        |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained),
        |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any],
    ];
    for form in forms {
        good.push(own.issue_changed("good", &[], Validity::Now, form));
        bad.push(own.issue_changed("over", &[], Validity::Over, form));
        bad.push(forger.issue_changed("forged", &[], Validity::Now, form));
        revoked.push(own.issue_changed("revoked", &[], Validity::Now, form));
    }
    let (trusted, list) = (fixture.path("trusted.pem"), fixture.path("crl.pem"));
    std::fs::write(&trusted, own.pem() + include_str!("forms/ca.pem")).expect("a file");
    std::fs::write(&list, own.revoked(&Vec::from_iter(&revoked))).expect("a file");
    let mut cluster = fixture.lay_out(1, fixture.tls_as(&own.issue("usual", &[])));
    add_flag(&mut cluster, 0, "trusted-ca-file", &trusted);
    add_flag(&mut cluster, 0, "client-crl-file", &list);
    start(&mut cluster).await;

    let url = cluster.endpoint(0);
    let get = async |pair: &Pair, version| http_get(connect(&url, &ca, Some(pair), &[version]).await, "/version").await;
    get(&Pair::of_files(stored("sha-224.pem"), stored("key.pem")), &TLS13).await.expect_err("rustls lacks SHA-224");
    cluster.wait_for_log(0, "unsupported certificate signature: ecdsa-with-SHA224").await;
    for version in [&TLS12, &TLS13] {
        for pair in &good {
            get(pair, version).await.unwrap_or_else(|error| panic!("{pair:?}: {error}"));
        }
        for pair in bad.iter().chain(&revoked) {
            assert!(get(pair, version).await.is_err(), "{pair:?} was accepted");
        }
    }
    put_as(&cluster, fixture.tls_as(&good[0])).await.expect("the client can show version 1");
}
