//! Commands for users and limits: `auth`, `user` and `role` in `auth`; `limits` and `switch` in `policy`.

pub(crate) mod auth;
pub(crate) mod policy;
