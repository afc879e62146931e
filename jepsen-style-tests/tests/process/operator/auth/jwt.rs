//! JSON Web Tokens: valid on every member, until they expire or the user's password changes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, skip, until};

use super::{
    ANNS_NEXT_PASSWORD, ANNS_PASSWORD, check_everywhere, error_message, get, is_good_no_more, login_of_root, set_up,
    token,
};
use crate::operator::data_dir::{restore, save_as};

const TTL: Duration = Duration::from_secs(10);

/// `None` if openssl is not installed.
fn keys(folder: &Path, name: &str, generate: &[&str]) -> Option<(PathBuf, PathBuf)> {
    let (private, public) = (folder.join(format!("{name}.pem")), folder.join(format!("{name}.pub.pem")));
    let run = |words: &[&str], end: &[&Path]| {
        Command::new("openssl").args(words).args(end).output().is_ok_and(|ran| ran.status.success())
    };
    let made = run(generate, &[Path::new("-out"), &private])
        && run(&["pkey", "-pubout"], &[Path::new("-in"), &private, Path::new("-out"), &public]);
    made.then_some((private, public))
}

/// Returns a cluster that signs with `method`, and a valid token.
async fn check_before_expiry(method: &str, options: &str, members: usize) -> (ProcessCluster, String) {
    let setting = format!("jwt,sign-method={method},{options},ttl={}s", TTL.as_secs());
    let spec = ProcessClusterSpec::holdfast(members).flag("--auth-token", setting).flag("--bcrypt-cost", 4);
    let cluster = ProcessCluster::start(&spec).await;
    let root = set_up(&cluster).await;
    let anns = token(&cluster, 0, "ann", ANNS_PASSWORD).await.expect("her password");
    assert_eq!(anns.split('.').count(), 3, "a JSON web token: {anns}");
    check_everywhere(&cluster, &anns).await;
    root.user_add("bob", None).await.expect("root may");
    root.role_add("other").await.expect("root may");
    for node in 0..cluster.len() {
        get(&cluster, node, "p/a", Some(&anns)).await.expect("nothing has changed for ann");
    }
    root.user_change_password("ann", ANNS_NEXT_PASSWORD).await.expect("root may");
    for node in 0..cluster.len() {
        is_good_no_more(&cluster, node, &anns).await;
    }
    let next = token(&cluster, members - 1, "ann", ANNS_NEXT_PASSWORD).await.expect("her password");
    get(&cluster, 0, "p/a", Some(&next)).await.expect("the newer token is good");
    (cluster, next)
}

#[tokio::test(flavor = "multi_thread")]
async fn jwt_is_valid_on_every_member_until_expiry() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let secret = folder.path().join("secret");
    std::fs::write(&secret, "a secret of all members").expect("a file can be written");
    let mut methods = vec![("HS256", format!("priv-key={}", secret.display()))];
    let rsa = keys(folder.path(), "rsa", &["genrsa"]);
    let elliptic = keys(folder.path(), "ec", &["ecparam", "-name", "prime256v1", "-genkey", "-noout"]);
    if let (Some(rsa), Some(elliptic)) = (rsa, elliptic) {
        methods.push(("RS256", format!("pub-key={},priv-key={}", rsa.1.display(), rsa.0.display())));
        // Only the private key, in SEC 1 format.
        methods.push(("ES256", format!("priv-key={}", elliptic.0.display())));
    } else {
        skip("RS256 and ES256, as openssl is not installed");
    }
    let mut issued = Vec::new();
    for (method, options) in methods {
        // The methods differ only in their signature, which does not depend on the member.
        let members = if method == "HS256" { 3 } else { 1 };
        issued.push((method, check_before_expiry(method, &options, members).await));
    }
    tokio::time::sleep(TTL + Duration::from_secs(1)).await;
    for (method, (cluster, expired)) in &issued {
        for node in 0..cluster.len() {
            let rejection = error_message(get(cluster, node, "p/a", Some(expired)).await);
            assert_eq!(rejection, "etcdserver: invalid auth token", "{method}");
        }
    }
}

/// With the same keys, and with the same flags for each restore.
#[tokio::test(flavor = "multi_thread")]
async fn json_web_token_ends_with_a_restore() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (secret, file) = (folder.path().join("secret"), folder.path().join("saved.db"));
    std::fs::write(&secret, "a secret of all members").expect("a file can be written");
    let setting = format!("jwt,sign-method=HS256,priv-key={},ttl=10m", secret.display());
    let spec = ProcessClusterSpec::holdfast(1).flag("--auth-token", setting);
    let cluster = ProcessCluster::start(&spec).await;
    set_up(&cluster).await;
    let mut old = vec![token(&cluster, 0, "ann", ANNS_PASSWORD).await.expect("her password")];
    let saved = save_as(&cluster, &file, &["--user", &login_of_root()]);
    assert_eq!(saved.code, Some(0), "{}", saved.combined_output());

    let mut restored = ProcessCluster::prepare(&spec);
    for _ in 0..2 {
        let data_dir = restored.data_dir(0).to_owned();
        let ran = restore(&restored, &file, &data_dir);
        assert_eq!(ran.code, Some(0), "{}", ran.combined_output());
        restored.spawn(0);
        let new = until(WAIT_TIMEOUT, "login", || async {
            token(&restored, 0, "ann", ANNS_PASSWORD).await.map_err(|status| status.to_string())
        })
        .await;
        get(&restored, 0, "p/a", Some(&new)).await.expect("the new token is good");
        for token in &old {
            assert_eq!(error_message(get(&restored, 0, "p/a", Some(token)).await), "etcdserver: invalid auth token");
        }
        old.push(new);
        restored.kill9(0);
        restored.wipe(0);
    }
}
