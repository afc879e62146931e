//! Plain HTTP requests, for metrics and probes.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::wait::WAIT_TIMEOUT;

/// Returns status and body. Blocks.
///
/// # Panics
/// If there is no valid answer.
pub fn http_get(endpoint: &str, path: &str) -> (u16, String) {
    try_http_get(endpoint, path, WAIT_TIMEOUT).unwrap_or_else(|error| panic!("GET {endpoint}{path}: {error}"))
}

/// Returns status and body. Blocks, and fails if the server is silent for `timeout`.
pub fn try_http_get(endpoint: &str, path: &str, timeout: Duration) -> io::Result<(u16, String)> {
    let address = endpoint.trim_start_matches("http://");
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(timeout))?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let invalid = || io::Error::other(format!("invalid HTTP response: {answer:?}"));
    let (head, body) = answer.split_once("\r\n\r\n").ok_or_else(invalid)?;
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or_else(invalid)?;
    let is_chunked = head.to_ascii_lowercase().contains("transfer-encoding: chunked");
    Ok((status, if is_chunked { unchunked(body) } else { body.to_owned() }))
}

/// The value of a series in Prometheus' text format. `series` is a metric's name with its labels.
pub fn metric_value(text: &str, series: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.trim().parse().ok())
}

fn unchunked(mut body: &str) -> String {
    let mut text = String::new();
    while let Some((length, rest)) = body.split_once("\r\n") {
        let length = usize::from_str_radix(length.trim(), 16).expect("the length of a chunk");
        text.push_str(&rest[..length]);
        body = rest[length..].trim_start_matches("\r\n");
        if length == 0 {
            break;
        }
    }
    text
}
