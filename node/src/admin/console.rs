//! Serves the console, which `make console` builds from `node/console/src`.
//!
//! The files have no data, so they need no login. The page reads all data from the JSON API.

use axum::Router;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::routing::get;

const PAGE: &str = include_str!("../../console/dist/index.html");
const SCRIPT: &str = include_str!("../../console/dist/console.js");
const STYLE: &str = include_str!("../../console/dist/console.css");
/// Names and reasons in events come from users, so the page may run only its own script.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      form-action 'none'; frame-ancestors 'none'";

fn file(content_type: &'static str, content: &'static str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // An upgrade changes them.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, content).into_response()
}

pub fn routes() -> Router {
    Router::new()
        .route("/console", get(async || file("text/html; charset=utf-8", PAGE)))
        .route("/console/", get(async || axum::response::Redirect::permanent("../console")))
        .route("/console/console.js", get(async || file("text/javascript; charset=utf-8", SCRIPT)))
        .route("/console/console.css", get(async || file("text/css; charset=utf-8", STYLE)))
}
