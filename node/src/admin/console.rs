//! Serves the console, which `make console` builds from `node/console/src`, and the runbooks that it links to.
//!
//! The files have no data, so they need no login. The page reads all data from the JSON API.

use axum::Router;
use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

const PAGE: &str = include_str!("../../console/dist/index.html");
const SCRIPT: &str = include_str!("../../console/dist/console.js");
const STYLE: &str = include_str!("../../console/dist/console.css");
/// Paths below `docs/` with their Markdown, which the console renders. An operator may have no access to the internet.
const DOCS: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/docs.rs"));
/// Keys, values and names come from users, so the page may run only its own script.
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

async fn show_doc(Path(path): Path<String>) -> Response {
    match DOCS.iter().find(|(name, _)| *name == path) {
        Some((_, markdown)) => file("text/plain; charset=utf-8", markdown),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Redirects are relative, so that they work behind a proxy that adds a prefix.
pub fn routes() -> Router {
    Router::new()
        .route("/", get(async || Redirect::temporary("console")))
        .route("/console", get(async || file("text/html; charset=utf-8", PAGE)))
        .route("/console/", get(async || Redirect::permanent("../console")))
        .route("/console/console.js", get(async || file("text/javascript; charset=utf-8", SCRIPT)))
        .route("/console/console.css", get(async || file("text/css; charset=utf-8", STYLE)))
        .route("/console/docs/{*path}", get(show_doc))
}

#[cfg(test)]
mod tests {
    use axum::body::{Body, to_bytes};
    use tower::ServiceExt;

    use super::*;

    async fn get_path(path: &str) -> Response {
        routes().oneshot(http::Request::get(path).body(Body::empty()).unwrap()).await.unwrap()
    }

    #[tokio::test]
    async fn root_redirects_and_only_embedded_pages_are_served() {
        assert_eq!(get_path("/").await.headers()[header::LOCATION], "console");
        let runbook = get_path("/console/docs/runbooks/member-down.md").await.into_body();
        assert_eq!(to_bytes(runbook, usize::MAX).await.unwrap(), include_str!("../../../docs/runbooks/member-down.md"));
        assert_eq!(get_path("/console/docs/../README.md").await.status(), StatusCode::NOT_FOUND);
    }
}
