//! Fencing guards: a write is executed only while a lock or leadership is held.
//!
//! ```text
//!   jobs/7a.. @12   holder          put config x   guard jobs, token 12   -> executed
//!   jobs/9c.. @15   waiting         put config x   guard jobs, token 15   -> rejected: 12 is the holder
//!                                   put config x   guard jobs, token  8   -> rejected: 12 is the holder, and newer
//! ```
//!
//! The holder is the key with the smallest create revision among those with the prefix `name/`. This revision is the
//! fencing token: it only grows, so a client that was paused beyond the end of its lease has an outdated one. The check
//! runs in apply, atomically with the write.

use std::cmp::Ordering;

use bytes::Bytes;
use holdfast_base::env::sometimes;
use holdfast_base::types::Revision;
use holdfast_proto::log::Guard;
use holdfast_proto::log::guard::Held;
use holdfast_proto::log::rejection::Reason;

use crate::lock::{self, QueuedKey, key};
use crate::mvcc;
use crate::state::command::error::CommandError;
use crate::storage::View;

/// Rejects the command unless the token holds the lock.
pub(crate) fn check(view: &dyn View, guard: &Guard) -> Result<(), CommandError> {
    let token = Revision(guard.token);
    match &guard.held {
        Some(Held::Key(key)) => check_key(view, key, token),
        Some(Held::Name(name)) => check_name(view, name, token),
        // Unknown guard types must not be ignored.
        None => Err(CommandError::Unknown),
    }
}

fn check_key(view: &dyn View, key: &[u8], token: Revision) -> Result<(), CommandError> {
    let queue = key::prefix_of_key(key);
    let Some(meta) = mvcc::key_meta(view, key)? else {
        let holder = queue.map(|queue| lock::holder(view, queue)).transpose()?.flatten();
        return Err(token_rejected(token, holder.as_ref()));
    };
    let holder = match queue.filter(|_| key::is_waiter_key(key, meta.lease)) {
        Some(queue) => lock::holder(view, queue)?,
        // Keys not created by Lock or Campaign have no queue.
        None => Some(QueuedKey { key: Bytes::copy_from_slice(key), created: meta.create_revision }),
    };
    match holder {
        Some(holder) if holder.created == token && meta.create_revision == token => Ok(()),
        holder => Err(token_rejected(token, holder.as_ref())),
    }
}

fn check_name(view: &dyn View, name: &[u8], token: Revision) -> Result<(), CommandError> {
    match lock::holder(view, &key::prefix_of_name(name))? {
        Some(holder) if holder.created == token => Ok(()),
        holder => Err(token_rejected(token, holder.as_ref())),
    }
}

fn token_rejected(token: Revision, holder: Option<&QueuedKey>) -> CommandError {
    sometimes!(GuardRejected);
    let detail = match holder {
        None => format!("no holder: token {token}; acquire the lock again"),
        Some(QueuedKey { key, created }) => {
            let since = match created.cmp(&token) {
                Ordering::Greater => "since newer revision",
                Ordering::Less => "since older revision",
                // Another key with this revision.
                Ordering::Equal => "since revision",
            };
            format!("not the holder: token {token}; held by {} {since} {created}", key.escape_ascii())
        }
    };
    CommandError::rejected(Reason::Fenced, detail)
}
