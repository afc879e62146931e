//! Authentication: maps tokens and certificates to a [`Caller`], and issues tokens for passwords.
//!
//! Every member can verify every token: simple tokens with public keys in the replicated state, JSON web tokens with
//! configured keys. A member behind the token's log index catches up first, so clients can authenticate at one member
//! and continue at another.
//!
//! bcrypt is slow by design: passwords are hashed in a pool of their own (`passwords.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::rt;
use holdfast_base::types::Priority;
use holdfast_proto::log::auth_change::Change;
use holdfast_proto::metadata::TOKEN_FIELDS;
use holdfast_store::auth::{
    self, AuthState, Caller, JwtIdentity, RequiredAccess, SIMPLE_SECRET_BYTES, SimpleToken, TokenId, TokenKey,
    TokenKeys, TokenProvider, UserIdentity,
};
use holdfast_store::state::command;
use holdfast_store::storage::View;
use parking_lot::Mutex;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Status};

use super::passwords::Passwords;
use crate::api::Components;
use crate::api::grpc_status::{self, OrStatus as _};
use crate::member::{Deadline, Member, RequestError};
use crate::net;
use crate::requests::{Admission, Reads, Writes};

/// Simple tokens whose last use is tracked. Others expire a fixed time after issue.
const USED_TOKENS_MAX: usize = 65_536;
/// Expired tokens that one request removes.
const EXPIRED_REMOVED_MAX: usize = 4;
/// How long a login waits for the commit of this member's public key.
const PUBLISH_KEY_TIMEOUT: Duration = Duration::from_secs(2);
/// Logins wait in a queue before any check, so they must be small. No token could carry a longer name.
const LOGIN_BYTES_MAX: usize = 8 * 1024;
/// Of a caller with a certificate, which no change of a password outdates.
const CERTIFICATE_AUTH_REVISION: u64 = u64::MAX;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Credentials {
    #[default]
    None,
    Token(String),
    /// The name in a verified client certificate.
    Certificate(String),
}

/// Marks requests from the JSON gateway. As in etcd, client certificates do not authenticate them.
#[derive(Clone, Copy, Debug)]
pub struct FromGateway;

impl Credentials {
    pub fn from_request(metadata: &MetadataMap, extensions: &Extensions) -> Self {
        // A token that is not ASCII is invalid. If it were skipped, the caller would get the certificate of its proxy.
        if let Some(token) = TOKEN_FIELDS.iter().find_map(|name| metadata.get(*name)) {
            let token = token.to_str().unwrap_or("invalid");
            // HTTP clients send the scheme as a prefix.
            let bare = token.strip_prefix("Bearer ").or_else(|| token.strip_prefix("bearer ")).unwrap_or(token);
            return Credentials::Token(bare.trim().to_owned());
        }
        match extensions.get::<net::ClientCertificate>() {
            Some(certificate) if extensions.get::<FromGateway>().is_none() => {
                Credentials::Certificate(certificate.user_name.clone())
            }
            _ => Credentials::None,
        }
    }
}

/// Authenticates and authorizes callers. Cheap to clone.
#[derive(Clone)]
pub struct Authenticator {
    inner: Arc<Inner>,
}

struct Inner {
    member: Arc<Member>,
    admission: Arc<Admission>,
    reads: Arc<Reads>,
    writes: Arc<Writes>,
    tokens: TokenProvider,
    hash_cost: u32,
    used_tokens: Mutex<UsedTokens>,
    passwords: Passwords,
    /// For this member's [`TokenKey`]. Never stored or sent.
    key_seed: LazyLock<Vec<u8>>,
    /// Held while the public key is proposed, so that concurrent logins propose it once.
    publishing_key: tokio::sync::Mutex<()>,
}

/// Last use of verified simple tokens on this member: each use extends the lifetime, as in etcd.
#[derive(Default)]
struct UsedTokens {
    by_id: BTreeMap<TokenId, rt::Instant>,
    /// The same entries, the least recently used first.
    by_last_use: BTreeSet<(rt::Instant, TokenId)>,
}

impl UsedTokens {
    /// Valid for `ttl` after issue, and on this member after the last use. This call counts as a use.
    fn validate_use(
        &mut self,
        (id, issued_unix_ms): (TokenId, u64),
        ttl: Duration,
        now: rt::Instant,
        now_unix_ms: u64,
    ) -> bool {
        self.remove_expired(ttl, now);
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let last_use = self.by_id.get(&id).copied();
        let is_in_use = last_use.is_some_and(|last| now - last < ttl);
        let is_valid = is_in_use || now_unix_ms < issued_unix_ms.saturating_add(ttl_ms);
        if is_valid {
            self.record_use(id, now);
        }
        is_valid
    }

    fn record_use(&mut self, id: TokenId, now: rt::Instant) {
        if let Some(last) = self.by_id.get(&id).copied() {
            self.remove(last, id);
        }
        if self.by_id.len() < USED_TOKENS_MAX {
            self.by_id.insert(id, now);
            self.by_last_use.insert((now, id));
        }
    }

    /// Removes a few, which is more than one call adds.
    fn remove_expired(&mut self, ttl: Duration, now: rt::Instant) {
        for _ in 0..EXPIRED_REMOVED_MAX {
            match self.by_last_use.first().copied() {
                Some((last, id)) if now - last >= ttl => self.remove(last, id),
                _ => return,
            }
        }
    }

    fn remove(&mut self, last_use: rt::Instant, id: TokenId) {
        self.by_id.remove(&id);
        self.by_last_use.remove(&(last_use, id));
    }
}

enum TokenCheck {
    Valid(UserIdentity),
    Invalid,
    /// The local state may be too old to decide.
    StateTooOld,
}

impl Authenticator {
    pub fn new(components: &Components, tokens: TokenProvider, hash_cost: u32) -> Self {
        let Components { member, admission, reads, writes, .. } = components.clone();
        let inner = Inner {
            member,
            admission,
            reads,
            writes,
            tokens,
            hash_cost,
            used_tokens: Mutex::default(),
            passwords: Passwords::new(),
            key_seed: LazyLock::new(Self::generate_secret),
            publishing_key: tokio::sync::Mutex::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// The caller behind these credentials. That of a token is anonymous while authentication is disabled.
    pub async fn identify(&self, credentials: &Credentials, deadline: Deadline) -> Result<Caller, Status> {
        let is_enabled = self.inner.member.auth_cache().is_enabled();
        match credentials {
            Credentials::None => Ok(Caller::Anonymous),
            // Also while authentication is disabled here, because an earlier entry of the log may have enabled it. No
            // password is involved, so no change of the user outdates a certificate.
            Credentials::Certificate(name) => {
                Ok(Caller::User(UserIdentity { user: name.as_str().into(), auth_revision: CERTIFICATE_AUTH_REVISION }))
            }
            Credentials::Token(_) if !is_enabled && !self.is_newer_than_state(credentials) => Ok(Caller::Anonymous),
            Credentials::Token(token) => match self.check_token(token)? {
                TokenCheck::Valid(identity) => Ok(Caller::User(identity)),
                TokenCheck::Invalid => Err(grpc_status::invalid_auth_token()),
                TokenCheck::StateTooOld => {
                    self.inner.reads.read_barrier(deadline).await?;
                    match self.check_token(token)? {
                        TokenCheck::Valid(identity) => Ok(Caller::User(identity)),
                        TokenCheck::Invalid | TokenCheck::StateTooOld
                            if !self.inner.member.auth_cache().is_enabled() =>
                        {
                            Ok(Caller::Anonymous)
                        }
                        TokenCheck::Invalid | TokenCheck::StateTooOld => Err(grpc_status::invalid_auth_token()),
                    }
                }
            },
        }
    }

    /// Checks that `caller` has the required access. Catches up with the leader before rejecting, in case a
    /// permission was just granted.
    pub async fn authorize(&self, caller: &Caller, needs: &[RequiredAccess], deadline: Deadline) -> Result<(), Status> {
        if !self.inner.member.auth_cache().is_enabled() {
            return Ok(());
        }
        match self.authorize_locally(caller, needs) {
            Ok(()) => Ok(()),
            // The client would time out first, and never learn that it must log in.
            Err(status)
                if matches!(caller, Caller::Anonymous) && self.inner.member.replica().live_leader().is_none() =>
            {
                Err(status)
            }
            Err(_) if self.inner.reads.read_barrier(deadline).await.is_ok() => self.authorize_locally(caller, needs),
            Err(status) => Err(status),
        }
    }

    /// Checks that `caller` is a user. A valid token shows that, but a certificate may outlive its user, or never have
    /// had one. Where the state is unreadable, a certificate is enough, so that operators can diagnose that member.
    pub async fn require_user(&self, caller: &Caller, deadline: Deadline) -> Result<(), Status> {
        let member = &self.inner.member;
        let is_missing = |name: &str| matches!(auth::user(member.store().engine().view().as_ref(), name), Ok(None));
        let is_doubtful = member.auth_cache().is_enabled()
            && match caller {
                Caller::User(it) => it.auth_revision == CERTIFICATE_AUTH_REVISION && is_missing(&it.user),
                Caller::Anonymous | Caller::Internal => true,
            };
        if is_doubtful { self.authorize(caller, &[RequiredAccess::User], deadline).await } else { Ok(()) }
    }

    /// Like [`Self::authorize`], from the local state only.
    pub fn authorize_locally(&self, caller: &Caller, needs: &[RequiredAccess]) -> Result<(), Status> {
        let engine = self.inner.member.store().engine();
        authorize_in(engine.view().as_ref(), caller, needs)
    }

    /// The same for a call that was authorized earlier, and is still open.
    pub fn reauthorize(&self, caller: &Caller, needs: &[RequiredAccess]) -> Result<(), Status> {
        self.authorize_locally(&self.inner.member.auth_cache().caller_of_open_call(caller), needs)
    }

    /// Whether the local state accepts the token. This call counts as a use.
    pub fn is_valid_token(&self, text: &str) -> bool {
        matches!(self.check_token(text), Ok(TokenCheck::Valid(_)))
    }

    /// Extends the lifetime of a simple token that is valid on another member. All other checks still apply.
    pub fn extend_token(&self, text: &str) {
        let engine = self.inner.member.store().engine();
        let view = engine.view();
        if let Ok(state) = AuthState::load(view.as_ref())
            && let Ok(Some((id, _))) = self.verify_simple(view.as_ref(), &state, text)
        {
            self.inner.used_tokens.lock().record_use(id, rt::now());
        }
    }

    /// The claims of a simple token, if a member has issued it.
    fn verify_simple(
        &self,
        view: &dyn View,
        state: &AuthState,
        text: &str,
    ) -> Result<Option<(TokenId, SimpleToken)>, Status> {
        let Some(token) = SimpleToken::verify(text, &state.token_secret) else { return Ok(None) };
        let id = TokenId::of(text);
        // The signature is checked at the first use only, because it costs more than a read.
        let is_in_use = self.inner.used_tokens.lock().by_id.contains_key(&id);
        if is_in_use {
            return Ok(Some((id, token)));
        }
        let Some(signer) = TokenKey::signer_of(text) else { return Ok(None) };
        let is_of_member =
            TokenKeys::load(view).or_status()?.contains(&signer) || self.own_key(state).public_key() == signer;
        Ok(is_of_member.then_some((id, token)))
    }

    fn is_newer_than_state(&self, credentials: &Credentials) -> bool {
        let Credentials::Token(token) = credentials else { return false };
        SimpleToken::claimed_index(token).is_some_and(|index| index > self.inner.member.status().applied_index)
    }

    fn check_token(&self, text: &str) -> Result<TokenCheck, Status> {
        let engine = self.inner.member.store().engine();
        let view = engine.view();
        let state = AuthState::load(view.as_ref()).or_status()?;
        let now_unix_ms = rt::wall_unix_ms();
        match &self.inner.tokens {
            TokenProvider::Jwt(jwt) => {
                let Some(token) = jwt.verify(text, now_unix_ms) else { return Ok(TokenCheck::Invalid) };
                let history_id = self.inner.member.history_id();
                if token.auth_revision > state.revision || history_id == 0 {
                    return Ok(TokenCheck::StateTooOld);
                }
                // Role changes do not invalidate the token; a new password or deletion of the user does.
                let user = auth::user(view.as_ref(), &token.user).or_status()?;
                let is_current = token.history_id.is_none_or(|id| id == history_id)
                    && user.is_some_and(|user| user.credential_revision <= token.auth_revision);
                let identity = UserIdentity { user: token.user.into(), auth_revision: state.revision };
                Ok(if is_current { TokenCheck::Valid(identity) } else { TokenCheck::Invalid })
            }
            TokenProvider::Simple { ttl } => {
                let is_unknown_yet = SimpleToken::claimed_index(text)
                    .is_some_and(|index| index > self.inner.member.status().applied_index);
                let bad = if is_unknown_yet { TokenCheck::StateTooOld } else { TokenCheck::Invalid };
                if !state.is_enabled {
                    return Ok(bad);
                }
                let Some((id, token)) = self.verify_simple(view.as_ref(), &state, text)? else { return Ok(bad) };
                let user = auth::user(view.as_ref(), &token.user).or_status()?;
                let is_current = user.is_some_and(|user| user.credential_revision == token.credential_revision);
                if !is_current {
                    return Ok(bad);
                }
                if !self.inner.used_tokens.lock().validate_use((id, token.issued_unix_ms), *ttl, rt::now(), now_unix_ms)
                {
                    return Ok(TokenCheck::Invalid);
                }
                Ok(TokenCheck::Valid(UserIdentity { user: token.user.into(), auth_revision: state.revision }))
            }
        }
    }

    /// Issues a token for a password. Takes equally long for unknown users, to hide which users exist.
    pub async fn authenticate(
        &self,
        name: &str,
        password: String,
        client: Option<IpAddr>,
        deadline: Deadline,
    ) -> Result<String, Status> {
        if name.len() + password.len() > LOGIN_BYTES_MAX {
            return Err(grpc_status::auth_failed());
        }
        // Sees password changes made through other members.
        let barrier_deadline = Deadline::after(deadline.remaining() / 2);
        let is_current = self.inner.reads.read_barrier(barrier_deadline).await.is_ok();
        let is_without_leader = !is_current && self.is_root_without_leader(name)?;
        if !is_current && !is_without_leader {
            self.inner.reads.read_barrier(deadline).await?;
        }
        let engine = self.inner.member.store().engine();
        let (state, user) = {
            let view = engine.view();
            (AuthState::load(view.as_ref()).or_status()?, auth::user(view.as_ref(), name).or_status()?)
        };
        if !state.is_enabled {
            return Err(grpc_status::auth_not_enabled());
        }
        let with_password = user.as_ref().filter(|user| !user.has_no_password() && !user.fields.password.is_empty());
        let hash = match with_password {
            Some(user) => user.fields.password.clone(),
            None => auth::dummy_hash(self.inner.hash_cost).into(),
        };
        let verifying = self.inner.passwords.verify((client, name), password, hash, deadline.remaining());
        let fits =
            rt::timeout(deadline.remaining(), Box::pin(verifying)).await.map_err(|_| grpc_status::timed_out())?;
        let fits = fits.ok_or_else(|| self.inner.admission.reject_by_overload(Priority::P1))?;
        let Some(user) = with_password.filter(|_| fits) else { return Err(grpc_status::auth_failed()) };
        let now_unix_ms = rt::wall_unix_ms();
        match &self.inner.tokens {
            TokenProvider::Jwt(jwt) => {
                // The first leader of a cluster draws the id, soon after its election.
                let history_id = Some(self.inner.member.history_id()).filter(|id| *id != 0);
                let history_id = Some(history_id.ok_or_else(grpc_status::no_leader)?);
                let identity = JwtIdentity { user: name.to_owned(), auth_revision: state.revision, history_id };
                jwt.issue(&identity, now_unix_ms).ok_or_else(grpc_status::verify_only)
            }
            TokenProvider::Simple { .. } => {
                let key = self.own_key(&state);
                if !is_without_leader {
                    self.publish_key(&key, deadline).await;
                }
                let token = SimpleToken {
                    user: name.to_owned(),
                    credential_revision: user.credential_revision,
                    issued_unix_ms: now_unix_ms,
                    index: self.inner.member.status().applied_index,
                    nonce: rt::random_u64(),
                };
                Ok(key.sign(&token.to_text(&state.token_secret)))
            }
        }
    }

    fn own_key(&self, state: &AuthState) -> TokenKey {
        TokenKey::derive(&self.inner.key_seed, &state.token_secret)
    }

    /// Replicates the public key, unless the state has it. If that fails, only this member accepts its tokens until a
    /// later login succeeds in it: operators must be able to log in to a cluster that takes no writes.
    async fn publish_key(&self, key: &TokenKey, deadline: Deadline) {
        let deadline = Deadline::after(PUBLISH_KEY_TIMEOUT.min(deadline.remaining() / 2));
        let publish = async {
            let _one_at_a_time = self.inner.publishing_key.lock().await;
            let keys = TokenKeys::load(self.inner.member.store().engine().view().as_ref())?;
            if !keys.contains(key.public_key()) {
                let add = command::auth_change(Change::AddTokenKey(Bytes::copy_from_slice(key.public_key())));
                self.inner.writes.propose(command::as_internal(add), deadline).await?;
                // The token's log index must include the key.
                self.inner.reads.read_barrier(deadline).await?;
            }
            Ok::<_, RequestError>(())
        };
        if !matches!(rt::timeout(deadline.remaining(), Box::pin(publish)).await, Ok(Ok(()))) {
            tracing::warn!(doc = "docs/operate/users.md", "token key not replicated");
        }
    }

    /// Whether the tokens are simple ones, whose keys the cluster makes.
    pub fn has_simple_tokens(&self) -> bool {
        matches!(self.inner.tokens, TokenProvider::Simple { .. })
    }

    /// Whether the password may be checked against local state: only for root, and only without a leader, so that a
    /// survivor's snapshot can be saved after a quorum loss. The token may be valid on this member only.
    /// A new leader counts from its first commit, which may wait for a whole snapshot transfer.
    fn is_root_without_leader(&self, name: &str) -> Result<bool, Status> {
        let replica = self.inner.member.replica();
        let is_new_leader = replica.is_leader() && replica.awaits_first_commit();
        if replica.live_leader().is_some() && !is_new_leader {
            return Ok(false);
        }
        let engine = self.inner.member.store().engine();
        let is_root = auth::user(engine.view().as_ref(), name).or_status()?.is_some_and(|user| user.is_root());
        if is_root {
            tracing::warn!(user = name, reason = "no working leader", "password checked against local state");
        }
        Ok(is_root)
    }

    /// Hashes a new password for the log.
    pub async fn hash(&self, password: String, deadline: Deadline) -> Result<String, Status> {
        if password.len() > auth::PASSWORD_BYTES_MAX {
            return Err(grpc_status::password_too_long());
        }
        let mut salt = [0; 16];
        salt[..8].copy_from_slice(&rt::random_u64().to_le_bytes());
        salt[8..].copy_from_slice(&rt::random_u64().to_le_bytes());
        let cost = self.inner.hash_cost;
        let hash = run_hash(deadline, move || auth::hash_password(&password, cost, salt)).await?;
        hash.ok_or_else(|| Status::internal("holdfast: password hashing failed"))
    }

    pub fn generate_secret() -> Vec<u8> {
        let words = SIMPLE_SECRET_BYTES / size_of::<u64>();
        (0..words).flat_map(|_| rt::random_u64().to_le_bytes()).collect()
    }
}

async fn run_hash<T: Send + 'static>(
    deadline: Deadline,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    match rt::timeout(deadline.remaining(), rt::passwords().run_step(work)).await {
        Ok(result) => Ok(result.map_err(RequestError::from)?),
        Err(_elapsed) => Err(grpc_status::timed_out()),
    }
}

/// Checks access in the view that the answer is read from.
pub fn authorize_in(view: &dyn View, caller: &Caller, needs: &[RequiredAccess]) -> Result<(), Status> {
    let state = AuthState::load(view).or_status()?;
    auth::check(view, &state, caller, needs).or_status()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(nonce: u64) -> (TokenId, u64) {
        (TokenId::of(&nonce.to_string()), 1000)
    }

    #[test]
    fn token_use_extends_its_lifetime() {
        let (ttl, started) = (Duration::from_secs(300), rt::now());
        let mut used = UsedTokens::default();
        let mut at = |nonce: u64, seconds: u64| {
            used.validate_use(token(nonce), ttl, started + Duration::from_secs(seconds), 1000 + seconds * 1000)
        };
        assert!(at(1, 0) && at(1, 299) && at(1, 598), "each use is within 300 s of the one before");
        assert!(!at(1, 898) && !at(1, 899), "300 s without a use");
        assert!(at(2, 299) && !at(3, 300), "never used, it lives from when it was issued");
    }

    #[test]
    fn number_of_tracked_tokens_is_bounded() {
        let (ttl, now) = (Duration::from_secs(300), rt::now());
        let mut used = UsedTokens::default();
        for nonce in 0..USED_TOKENS_MAX as u64 + 10 {
            assert!(used.validate_use(token(nonce), ttl, now, 1000));
        }
        assert_eq!(used.by_id.len(), USED_TOKENS_MAX);
        assert!(used.validate_use(token(3), ttl, now + ttl / 2, 1000), "those in the table stay in it");
        for nonce in 0..10 {
            assert!(used.validate_use(token(u64::MAX - nonce), ttl, now + ttl, 1000));
        }
        let left = USED_TOKENS_MAX - 10 * EXPIRED_REMOVED_MAX + 10;
        assert_eq!(used.by_id.len(), left, "each use removes a few that expired, and never scans the others");
        assert_eq!(used.by_last_use.len(), left);
        assert!(used.by_id.contains_key(&token(3).0) && used.by_id.contains_key(&token(u64::MAX).0));
    }

    #[test]
    fn certificate_does_not_authenticate_gateway_requests() {
        let mut extensions = Extensions::new();
        extensions.insert(net::ClientCertificate { user_name: "ann".to_owned() });
        let none = MetadataMap::new();
        assert_eq!(Credentials::from_request(&none, &extensions), Credentials::Certificate("ann".to_owned()));
        let mut with_token = MetadataMap::new();
        with_token.insert("authorization", "Bearer abc".parse().unwrap());
        assert_eq!(Credentials::from_request(&with_token, &extensions), Credentials::Token("abc".to_owned()));
        with_token.insert("authorization", b"\xff".try_into().unwrap());
        assert!(matches!(Credentials::from_request(&with_token, &extensions), Credentials::Token(_)));
        extensions.insert(FromGateway);
        assert_eq!(Credentials::from_request(&none, &extensions), Credentials::None);
    }
}
