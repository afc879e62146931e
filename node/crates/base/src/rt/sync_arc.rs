//! An [`Arc`] whose content the compiler checks for `Send` and `Sync` only once.
//!
//! In each method of an `async_trait`, rustc proves both traits again for every type that the future can reach
//! (rust-lang/rust#87012). For the handles that reach the whole node, that took about half of this crate's time
//! before code generation.

use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;

/// Use it only for such handles, and a plain [`Arc`] otherwise.
///
/// ```compile_fail,E0277
/// crate::rt::SyncArc::new(std::cell::Cell::new(0));
/// ```
pub struct SyncArc<T> {
    value: Arc<T>,
    /// Keeps subtyping from replacing the type that [`SyncArc::new`] has checked.
    invariant: PhantomData<fn(T) -> T>,
}

impl<T: Send + Sync> SyncArc<T> {
    pub fn new(value: T) -> Self {
        Self { value: Arc::new(value), invariant: PhantomData }
    }
}

#[allow(unsafe_code)]
// SAFETY: every value comes from `new`, whose bounds make `Arc<T>` `Send`.
unsafe impl<T> Send for SyncArc<T> {}

#[allow(unsafe_code)]
// SAFETY: every value comes from `new`, whose bounds make `Arc<T>` `Sync`.
unsafe impl<T> Sync for SyncArc<T> {}

impl<T> Clone for SyncArc<T> {
    fn clone(&self) -> Self {
        Self { value: Arc::clone(&self.value), invariant: PhantomData }
    }
}

impl<T> Deref for SyncArc<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}
