//! Keys over plain HTTP, at a member and through the agent.

use holdfast_admin::prelude::*;
use holdfast_admin::{Access, PermittedKeys};
use holdfast_client::Put;
use holdfast_jepsen::testbed::process::{AgentProcess, holdfast_bin};
use reqwest::Response;
use serde_json::{Value, json};

use crate::cluster::start_holdfast;

/// `request` is a method and a path.
async fn send(url: &str, request: &str, headers: &[(&str, &str)], body: &[u8]) -> Response {
    let (method, path) = request.split_once(' ').expect("two words");
    let http = reqwest::Client::builder().no_proxy().build().expect("a client");
    let request = http.request(method.parse().expect("a method"), format!("{url}{path}")).body(body.to_vec());
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, value.as_bytes()));
    request.send().await.expect("a response")
}

async fn status(url: &str, request: &str, headers: &[(&str, &str)]) -> u16 {
    send(url, request, headers, b"").await.status().as_u16()
}

async fn text(url: &str, request: &str, headers: &[(&str, &str)]) -> String {
    send(url, request, headers, b"").await.text().await.expect("a body")
}

fn tag_of(response: &Response) -> String {
    response.headers()["etag"].to_str().expect("text").to_owned()
}

/// Reads until `end` has arrived.
async fn read_until(events: &mut Response, end: &str) -> String {
    let mut text = String::new();
    while !text.contains(end) {
        text += str::from_utf8(&events.chunk().await.expect("a stream").expect("open")).expect("text");
    }
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn values_are_written_swapped_and_deleted() {
    let Some(cluster) = start_holdfast(1).await else { return };
    let mut agent = AgentProcess::start(&holdfast_bin(), &cluster.endpoints(), &[]);
    agent.wait_ready();
    for url in [&cluster.endpoint(0), &agent.url()] {
        let page = b"<script>\xff\0</script>";
        let first = tag_of(&send(url, "PUT /kv//a//b%3F", &[("if-none-match", "*")], page).await);
        assert_eq!(cluster.client().get("/a//b?").await.expect("read").kvs[0].value, &page[..]);
        let read = send(url, "GET /kv//a//b%3F", &[], b"").await;
        let headers = ["etag", "content-type", "x-content-type-options", "cross-origin-resource-policy"];
        let headers = headers.map(|name| read.headers()[name].to_str().expect("text").to_owned());
        assert_eq!(headers, [&first, "application/octet-stream", "nosniff", "same-origin"]);
        assert_eq!(read.bytes().await.expect("a body"), &page[..]);

        let steps: [(_, &[_], _); 9] = [
            ("GET", &[("if-none-match", &*first)], 304),
            ("PUT", &[("if-none-match", "*")], 412),
            ("PUT", &[("origin", "http://other.example")], 403),
            ("PUT", &[("if-match", &*first)], 204),
            ("PUT", &[("if-match", &*first)], 412),
            ("DELETE", &[("if-match", &*first)], 412),
            ("DELETE", &[("if-match", "*")], 204),
            ("DELETE", &[], 404),
            ("GET", &[], 404),
        ];
        for (method, headers, expected) in steps {
            assert_eq!(status(url, &format!("{method} /kv//a//b%3F"), headers).await, expected, "{method} {headers:?}");
        }

        let once = [("idempotency-key", url.as_str())];
        assert_eq!([text(url, "POST /kv/n?add=5", &once).await, text(url, "POST /kv/n?add=5", &once).await], ["5"; 2]);
        assert_eq!(status(url, "PUT /kv/n?ttl=1h", &[]).await, 204);
        assert!(cluster.client().get("n").entry().await.expect("read").expect("written").lease.is_some());
        assert_eq!(status(url, "POST /kv/n?add=1", &[]).await, 409);
        assert_eq!(text(url, "DELETE /kv/n?prefix", &[]).await, "{\"deleted\":1}\n");
        assert_eq!(send(url, "PUT /kv/large", &[], &vec![0; 1600 * 1024]).await.status(), 413);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn prefix_is_listed_in_pages_and_followed_from_there() {
    let Some(cluster) = start_holdfast(1).await else { return };
    let (url, client) = (&cluster.endpoint(0), cluster.client());
    client.txn().then(Put::new("c/a&", "1")).then(Put::new(*b"c/\xff", *b"\xff")).await.expect("written");
    let page = async |path: &str| -> Value {
        serde_json::from_str(&text(url, &format!("GET {path}"), &[]).await).expect("JSON")
    };
    let first = page("/kv/c/?prefix&limit=1").await;
    let revision = first["revision"].as_i64().expect("a number");
    assert_eq!(first["entries"], json!([{"key": "c/a&", "value": "1", "revision": revision}]));
    client
        .txn()
        .then(Put::new("c/b", "x\n\ndata: y"))
        .then(holdfast_client::Delete::new("c/a&"))
        .await
        .expect("written");
    let second = page(first["next"].as_str().expect("a link")).await;
    assert_eq!(second["entries"], json!([{"key_base64": "Yy//", "value_base64": "/w==", "revision": revision}]));
    assert!(second["next"].is_null());
    let many = (0..30).fold(client.txn(), |txn, number| txn.then(Put::new(format!("many/{number:02}"), "")));

    let watch = format!("GET /kv/c/?prefix&watch&since={revision}");
    let events = read_until(&mut send(url, &watch, &[], b"").await, "]\n\n").await;
    let (start, data) = events.split_once("data: ").expect("an event");
    assert_eq!(start, format!("id: {revision}\n\nid: {}\n", revision + 1));
    let changes = json!([
        {"key": "c/b", "value": "x\n\ndata: y", "revision": revision + 1},
        {"key": "c/a&", "deleted": true, "revision": revision + 1},
    ]);
    assert_eq!(serde_json::from_str::<Value>(data).expect("one line of JSON"), changes);

    let mut resumed = send(url, &watch, &[("last-event-id", &(revision + 1).to_string())], b"").await;
    client.put("c/later", "").await.expect("written");
    assert!(!read_until(&mut resumed, "c/later").await.contains("c/b"));
    client.compact(revision + 2).await.expect("compacted");
    assert_eq!(status(url, &watch, &[]).await, 410);
    let since = |revision| format!("GET /kv/c/?prefix&watch&since={revision}");
    assert_eq!(
        [status(url, &since(revision + 2), &[]).await, status(url, &since(revision + 3), &[]).await],
        [200, 400]
    );

    many.await.expect("written");
    let first = page("/kv/many/?prefix&limit=20").await;
    let second = page(first["next"].as_str().expect("a link")).await;
    assert_eq!([&first["entries"][19]["key"], &second["entries"][0]["key"]], ["many/19", "many/20"]);
    assert_eq!((&second["entries"][9]["key"], &second["next"]), (&json!("many/29"), &Value::Null));
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_host_name_needs_a_login_that_is_checked() {
    const REBOUND: (&str, &str) = ("host", "rebound.example");
    // ann:secret, and ann:wrong.
    const ANN: (&str, &str) = ("authorization", "Basic YW5uOnNlY3JldA==");
    const WRONG: (&str, &str) = ("authorization", "Basic YW5uOndyb25n");
    const FORGED: (&str, &str) = ("authorization", "Bearer forged");
    let Some(cluster) = start_holdfast(1).await else { return };
    let (url, client) = (&cluster.endpoint(0), cluster.client());
    client.put("ann/n", "1").await.expect("written");
    for headers in [&[REBOUND][..], &[REBOUND, ANN], &[REBOUND, FORGED]] {
        assert_eq!(status(url, "GET /kv/ann/n", headers).await, 421, "{headers:?}");
    }
    assert_eq!(status(url, "GET /kv/ann/n", &[ANN]).await, 200);

    client.user_add("root", Some("root")).await.expect("added");
    client.user_grant_role("root", "root").await.expect("granted");
    client.user_add("ann", Some("secret")).await.expect("added");
    client.role_add("ann").await.expect("added");
    client.role_grant_permission("ann", Access::Read, PermittedKeys::prefix("ann/")).await.expect("granted");
    client.role_grant_permission("ann", Access::Write, PermittedKeys::prefix("box/")).await.expect("granted");
    client.user_grant_role("ann", "ann").await.expect("granted");
    client.auth_enable().await.expect("enabled");
    let login = send(url, "POST /v3/auth/authenticate", &[], br#"{"name":"ann","password":"secret"}"#).await;
    let login: Value = serde_json::from_str(&login.text().await.expect("a body")).expect("JSON");
    let bearer = format!("Bearer {}", login["token"].as_str().expect("a token"));
    let cases: [(_, &[_], _); 11] = [
        ("GET /kv/ann/n", &[REBOUND, ("grpc-metadata-token", "é")], 421),
        ("GET /kv/ann/n", &[], 401),
        ("GET /kv/ann/n", &[WRONG], 401),
        ("GET /kv/ann/n", &[REBOUND, FORGED], 401),
        ("GET /kv/ann/n", &[REBOUND, ANN], 200),
        ("GET /kv/ann/n", &[REBOUND, ("authorization", &*bearer)], 200),
        ("PUT /kv/ann/n", &[ANN], 403),
        ("GET /kv/?prefix", &[ANN], 403),
        ("GET /kv/box/?prefix&watch", &[ANN], 403),
        ("PUT /kv/box/n", &[ANN], 204),
        // The sum would reveal the value.
        ("POST /kv/box/m?add=0", &[ANN], 403),
    ];
    for (request, headers, expected) in cases {
        assert_eq!(status(url, request, headers).await, expected, "{request} {headers:?}");
    }
}
