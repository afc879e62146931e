//! Tests of watch, on a real state in memory (`fixture.rs`, `tests/hooked_engine.rs`):
//!
//! - scenarios: `scripts.rs`;
//! - randomized properties, compared with a simple model: `properties.rs` with `model.rs` and `reached_paths.rs`;
//! - streams that move to another hub: `position.rs`;
//! - races between threads: `races.rs`;
//! - history rows read while catching up: `shared.rs`;
//! - cost of publishing: `cost.rs`.

mod cost;
mod fixture;
mod hooked_engine;
mod model;
mod position;
mod properties;
mod races;
mod reached_paths;
mod scripts;
mod shared;
