//! All puzzles on one store with a million keys.

use super::fixture::Scene;
use super::{changes, holders, load, sizes};

#[tokio::test(flavor = "multi_thread")]
async fn puzzles_are_answered_among_a_million_keys() {
    let scene = Scene::start(1, 1_000_000).await;
    changes::what_changed_below_this_prefix(&scene).await;
    sizes::which_prefix_fills_the_store(&scene).await;
    changes::who_changed_this_key_and_from_what(&scene).await;
    holders::who_holds_this_lock(&scene).await;
    load::which_client_loads_it(&scene).await;
}
