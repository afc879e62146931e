//! Reads a page over HTTP/1.1, which is how etcd serves its metrics.

use std::error::Error;
use std::time::Duration;

use crate::net::Dialer;

const TIMEOUT: Duration = Duration::from_secs(3);
/// The rest of a page is dropped.
const PAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The error is a text for people.
pub async fn get_page(url: &str, dialer: &Dialer) -> Result<String, String> {
    let builder = reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none()).timeout(TIMEOUT);
    let builder = match dialer.tls.config() {
        Some(config) => {
            let mut config = rustls::ClientConfig::clone(&config);
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
            builder.tls_backend_preconfigured(config)
        }
        None => builder.tls_certs_only([]),
    };
    let get = async {
        let (mut response, mut page) = (builder.build()?.get(url).send().await?.error_for_status()?, Vec::new());
        while let Some(chunk) = response.chunk().await?.filter(|_| page.len() < PAGE_BYTES_MAX) {
            page.extend_from_slice(&chunk);
        }
        Ok(String::from_utf8_lossy(&page).into_owned())
    };
    get.await.map_err(|error: reqwest::Error| {
        let last_cause = std::iter::successors(Some(&error as &dyn Error), |&error| error.source()).last();
        last_cause.map(ToString::to_string).unwrap_or_default()
    })
}
