//! Checks passwords, and remembers the right ones.
//!
//! bcrypt takes 50 ms, and etcd's Go client logs in again for each stream. So a member keeps a keyed hash of each
//! password that it has verified, together with the stored hash. A new password or a new user of that name has another
//! salt, and so matches nothing here.
//!
//! A wrong password still costs one bcrypt. A login is compared only in its turn (`login_queues.rs`), and keeps that
//! turn until bcrypt has ended. Otherwise a client could guess quickly, by canceling each call that takes long.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::rt;
use holdfast_store::auth::{self, PasswordDigest};
use parking_lot::Mutex;

use super::authenticator::Authenticator;
use super::login_queues::LoginQueues;

/// A further user replaces another one.
const REMEMBERED_USERS_MAX: usize = 16 * 1024;

pub struct Passwords {
    queues: Arc<LoginQueues>,
    /// Never stored or sent.
    key: LazyLock<Vec<u8>>,
    /// By user.
    verified: Arc<Mutex<BTreeMap<String, PasswordDigest>>>,
}

impl Passwords {
    pub fn new() -> Self {
        Self { queues: Arc::default(), key: LazyLock::new(Authenticator::generate_secret), verified: Arc::default() }
    }

    /// Whether the password has this hash. `None` under overload.
    pub async fn verify(
        &self,
        (client, name): (Option<IpAddr>, &str),
        password: String,
        hash: Bytes,
        time_left: Duration,
    ) -> Option<bool> {
        let turn = self.queues.wait_for_turn(client, name, time_left).await?;
        let digest = PasswordDigest::new(&self.key, &password, &hash);
        if self.verified.lock().get(name) == Some(&digest) {
            return Some(true);
        }
        let (name, verified) = (name.to_owned(), Arc::clone(&self.verified));
        // A task of its own, so that a caller that leaves does not end the turn.
        let hashing = rt::spawn(async move {
            let _turn = turn;
            let fits = rt::passwords().run_step(move || auth::verify_password(&password, &hash)).await.ok()?;
            if fits {
                let mut verified = verified.lock();
                if verified.len() == REMEMBERED_USERS_MAX {
                    verified.pop_last();
                }
                verified.insert(name, digest);
            }
            Some(fits)
        });
        hashing.await.ok()?
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn hash(password: &str, salt: u8) -> Bytes {
        auth::hash_password(password, 4, [salt; 16]).unwrap().into()
    }

    /// Without a thread for bcrypt. The test's runtime runs no other task meanwhile.
    fn verify_at_once(passwords: &Passwords, password: &str, hash: Bytes) -> Option<bool> {
        passwords.verify((None, "ann"), password.to_owned(), hash, MINUTE).now_or_never().flatten()
    }

    #[tokio::test]
    async fn only_the_verified_password_of_the_stored_hash_is_remembered() {
        let passwords = Passwords::new();
        let verify = |password: &str, hash| passwords.verify((None, "ann"), password.to_owned(), hash, MINUTE);
        assert_eq!(verify("old", hash("old", 1)).await, Some(true));
        assert_eq!(verify("wrong", hash("old", 1)).await, Some(false));
        assert_eq!(verify("wrong", hash("old", 1)).await, Some(false));
        assert_eq!(verify_at_once(&passwords, "old", hash("old", 1)), Some(true));
        assert_eq!(verify("old", hash("new", 2)).await, Some(false));
    }

    #[tokio::test]
    async fn canceled_guesses_keep_their_turns() {
        let passwords = Passwords::new();
        assert_eq!(passwords.verify((None, "ann"), "right".to_owned(), hash("right", 1), MINUTE).await, Some(true));
        for guess in ["first", "second", "right"] {
            assert_eq!(verify_at_once(&passwords, guess, hash("right", 1)), None, "{guess}");
        }
    }
}
