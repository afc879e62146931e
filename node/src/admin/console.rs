//! Serves the console, which `make console` builds from `node/console/src`, and the runbooks that it links to.
//!
//! The files have no data, so they need no login. The page reads all data from the JSON API.
//! The member also parses the times that a reader enters, so that the console has no grammar of its own.

use axum::Router;
use axum::extract::{DefaultBodyLimit, Path};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use holdfast_base::rt;
use holdfast_proto::v1::RestoreTarget;
use holdfast_proto::v1::restore_target::Point;
use serde_json::{Value, json};

const PAGE: &str = include_str!("../../console/dist/index.html");
const SCRIPT: &str = include_str!("../../console/dist/console.js");
const STYLE: &str = include_str!("../../console/dist/console.css");
/// Paths below `docs/` with their Markdown, which the console renders. An operator may have no access to the internet.
const DOCS: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/docs.rs"));
/// Keys, values and names come from users, so the page may run only its own script.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      form-action 'none'; frame-ancestors 'none'";
const POINT_BYTES_MAX: usize = 256;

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

/// A number is a revision, as for `holdfastctl diff --from`. Other than there, a time without an offset is in UTC.
fn parse_point(text: &str, now_unix_ms: u64) -> Result<Value, String> {
    let target = match text.trim().parse() {
        Ok(revision @ 1..) => RestoreTarget::revision(revision),
        _ => RestoreTarget::parse_in_utc(text, now_unix_ms)?,
    };
    Ok(match target.point {
        Some(Point::Revision(revision)) => json!({ "revision": revision.to_string() }),
        _ => json!({ "unix_ms": target.unix_ms().unwrap_or(now_unix_ms) }),
    })
}

/// An error has the form of those of the JSON API.
async fn show_point(text: String) -> Response {
    let (status, answer) = match parse_point(&text, rt::wall_unix_ms()) {
        Ok(point) => (StatusCode::OK, point),
        Err(message) => {
            (StatusCode::BAD_REQUEST, json!({ "code": tonic::Code::InvalidArgument as i32, "message": message }))
        }
    };
    (status, [(header::CONTENT_TYPE, "application/json")], answer.to_string()).into_response()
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
        .route("/console/point", post(show_point).layer(DefaultBodyLimit::max(POINT_BYTES_MAX)))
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

    #[test]
    fn point_is_a_revision_or_a_past_time_in_utc() {
        // 2027-03-10T00:00:00Z
        const NOW_MS: u64 = 1_804_636_800_000;
        for (text, age_ms) in [("1.5h", 5_400_000), ("2027-03-09", 86_400_000), ("2027-03-09 23:59:59.250", 750)] {
            assert_eq!(parse_point(text, NOW_MS), Ok(json!({ "unix_ms": NOW_MS - age_ms })), "{text}");
        }
        for text in ["1431", "revision 1431"] {
            assert_eq!(parse_point(text, NOW_MS), Ok(json!({ "revision": "1431" })), "{text}");
        }
        for text in ["2027-02-31", "2027-02-31 10:00", "2027-03-11", "24:30", "0", "-1", "99999999999999999999", ""] {
            assert!(parse_point(text, NOW_MS).is_err(), "{text}");
        }
    }
}
