//! The rates that one request counts for.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt::{self, TokenBucket};
use holdfast_proto::v1::Limit;
use parking_lot::Mutex;
use prost::Message;

/// The buckets of one limit on this member.
pub struct Rates {
    /// For errors.
    tenant: String,
    limit: Limit,
    requests: Mutex<TokenBucket>,
    bytes: Mutex<TokenBucket>,
}

#[derive(Debug)]
pub struct OverRate {
    /// The limit, for people.
    pub limit: String,
    pub retry_after: Duration,
}

impl Rates {
    pub fn new(tenant: String, limit: Limit) -> Self {
        let [requests, bytes] =
            [limit.requests_per_s, limit.bytes_per_s].map(|rate| Mutex::new(TokenBucket::new(rate, rt::now())));
        Self { tenant, limit, requests, bytes }
    }

    fn check_requests(&self) -> Result<(), OverRate> {
        self.to_result(self.requests.lock().time_to_token(rt::now()), self.limit.requests_per_s, "requests")
    }

    /// Tolerates a debt of `debt_bytes`.
    fn check_bytes(&self, debt_bytes: f64) -> Result<(), OverRate> {
        let (wait, rate) = (self.bytes.lock().time_to_token(rt::now()), self.limit.bytes_per_s);
        self.to_result(wait.filter(|wait| wait.as_secs_f64() * rate as f64 > debt_bytes), rate, "bytes")
    }

    fn to_result(&self, wait: Option<Duration>, rate: u64, unit: &str) -> Result<(), OverRate> {
        let Some(retry_after) = wait else { return Ok(()) };
        let limit = format!("{} is limited to {rate} {unit} per second", self.tenant);
        Err(OverRate { limit, retry_after })
    }
}

/// The tenants of a request that have limits. Cheap to clone.
#[derive(Clone, Default)]
pub struct Tenants {
    pub of_request: Vec<Arc<Rates>>,
    /// Those that the response counts for too.
    pub of_response: Vec<Arc<Rates>>,
}

impl Tenants {
    pub fn check_rates(&self) -> Result<(), OverRate> {
        self.of_request.iter().try_for_each(|rates| rates.check_bytes(0.0).and_then(|()| rates.check_requests()))
    }

    /// Counts the request for all tenants, unless one is over its rates.
    pub fn admit(self, request_bytes: usize) -> Result<Self, OverRate> {
        self.check_rates()?;
        self.count_request(request_bytes);
        Ok(self)
    }

    /// Counts a request that is delayed instead of rejected, and returns its delay. It takes its token now, so that
    /// later requests cannot keep it waiting.
    pub fn reserve(&self) -> Option<Duration> {
        let buckets = self.of_request.iter().flat_map(|rates| [&rates.requests, &rates.bytes]);
        let delay = buckets.filter_map(|bucket| bucket.lock().time_to_token(rt::now())).max();
        self.count_request(0);
        delay
    }

    fn count_request(&self, request_bytes: usize) {
        for rates in &self.of_request {
            rates.requests.lock().take(1);
            rates.bytes.lock().take(request_bytes);
        }
    }

    /// When an admitted read starts. Reads that arrive together are all admitted before the first response counts, so
    /// the later ones fail here once the debt exceeds a second, besides their own bytes.
    pub fn check_debt(&self, request_bytes: usize) -> Result<(), OverRate> {
        let check = |rates: &Arc<Rates>| rates.check_bytes(rates.limit.bytes_per_s as f64 + request_bytes as f64);
        self.of_response.iter().try_for_each(check)
    }

    pub fn has_byte_rate(&self) -> bool {
        self.of_response.iter().any(|rates| rates.limit.bytes_per_s > 0)
    }

    /// Before a chunk of a stream. It needs more than a request, so that it does not keep out the tenant's requests.
    pub fn check_surplus(&self) -> Result<(), OverRate> {
        self.of_response.iter().try_for_each(|rates| {
            rates.to_result(rates.bytes.lock().time_to_surplus(rt::now()), rates.limit.bytes_per_s, "bytes")
        })
    }

    pub fn count_response(&self, bytes: impl FnOnce() -> usize) {
        if !self.of_response.is_empty() {
            let bytes = bytes();
            self.of_response.iter().for_each(|rates| rates.bytes.lock().take(bytes));
        }
    }

    /// Counts the response unless `convert` fails, as it does for a read that will be repeated.
    pub fn count_response_if_ok<A: Message, T, E>(
        &self,
        response: A,
        convert: impl FnOnce(A) -> Result<T, E>,
    ) -> Result<T, E> {
        let bytes = if self.of_response.is_empty() { 0 } else { response.encoded_len() };
        convert(response).inspect(|_| self.count_response(|| bytes))
    }
}
