//! The health check between two members: errors and latency after a restart, against those before it.

use std::time::Duration;

use clap::Args;
use holdfast_admin::prelude::*;
use holdfast_client::Client;
use holdfast_client::proto::v1::TrafficResponse;

use crate::commands::members::canary::{Canary, Observation};
use crate::flags::values::positive_duration;

/// A smaller rise of the latency is noise, whatever its factor.
const LATENCY_RISE_MIN: Duration = Duration::from_millis(20);
/// Fewer errors of the applications are noise, whatever their share.
const ERRORS_MIN: u64 = 3;

#[derive(Debug, Args)]
pub(super) struct HealthCheckArgs {
    /// How long errors and latency are measured, before and after each restart
    #[arg(long, default_value = "10s", value_parser = parse_period)]
    observe: Duration,
    /// Stop if the share of the applications' requests that fail rises by more percentage points
    #[arg(long, value_name = "PERCENT", default_value_t = 1.0, value_parser = parse_positive)]
    max_error_rise: f64,
    /// Stop if the latency rises by more than this factor, and by more than 20 ms
    #[arg(long, value_name = "FACTOR", default_value_t = 3.0, value_parser = parse_positive)]
    max_latency_rise: f64,
    /// Stop if no request of this command succeeds for this long. One that fails always stops it
    #[arg(long, default_value = "3s", value_parser = positive_duration)]
    max_gap: Duration,
}

fn parse_period(text: &str) -> Result<Duration, String> {
    Some(positive_duration(text)?)
        .filter(|period| period.as_secs() > 0)
        .ok_or_else(|| "expected at least 1s".to_owned())
}

fn parse_positive(text: &str) -> Result<f64, String> {
    text.parse().ok().filter(|number| *number > 0.0).ok_or_else(|| "expected a number above 0".to_owned())
}

/// The requests of the applications, on all members.
#[derive(Clone, Copy, Debug, Default)]
struct Traffic {
    requests: u64,
    errors: u64,
    /// The median of the seconds' p99, on the slowest member.
    latency: Duration,
}

impl Traffic {
    fn of(response: &TrafficResponse) -> Self {
        let mut traffic = Self::default();
        for member in &response.members {
            let mut p99s: Vec<u32> = member.samples.iter().filter(|it| it.requests > 0).map(|it| it.p99_us).collect();
            p99s.sort_unstable();
            traffic.latency =
                traffic.latency.max(Duration::from_micros(p99s.get(p99s.len() / 2).copied().unwrap_or(0).into()));
            traffic.requests += member.samples.iter().map(|sample| sample.requests).sum::<u64>();
            traffic.errors += member.samples.iter().map(|sample| sample.errors).sum::<u64>();
        }
        traffic
    }

    fn error_percent(self) -> f64 {
        self.errors as f64 * 100.0 / self.requests.max(1) as f64
    }
}

pub(super) struct Measurement {
    pub(super) canary: Observation,
    /// `None` if the member that answered has a version without it.
    traffic: Option<Traffic>,
}

impl Measurement {
    pub(super) async fn take(canary: &Canary, client: &Client, health_check: &HealthCheckArgs) -> Self {
        // Samples are whole seconds, and the first may still have the restart.
        tokio::time::sleep(health_check.observe + Duration::from_secs(1)).await;
        let traffic = client.traffic(health_check.observe, None).await.ok().as_ref().map(Traffic::of);
        Self { canary: canary.end_phase(), traffic }
    }
}

impl HealthCheckArgs {
    pub(super) fn check_served(&self, observation: &Observation) -> Result<(), String> {
        observation.violation(self.max_gap).map_or(Ok(()), Err)
    }

    fn check_latency(&self, of: &str, before: Duration, after: Duration) -> Result<(), String> {
        if after > before + LATENCY_RISE_MIN && after.div_duration_f64(before) > self.max_latency_rise {
            return Err(format!("latency of {of} rose from {before:.1?} to {after:.1?}"));
        }
        Ok(())
    }

    pub(super) fn compare(&self, before: &Measurement, after: &Measurement) -> Result<(), String> {
        self.check_served(&after.canary)?;
        self.check_latency("this command's requests", before.canary.p90, after.canary.p90)?;
        let Some(now) = after.traffic else { return Ok(()) };
        let (was, is) = (before.traffic.unwrap_or_default().error_percent(), now.error_percent());
        if now.errors >= ERRORS_MIN && is - was > self.max_error_rise {
            return Err(format!("errors of all requests rose from {was:.1} % to {is:.1} %"));
        }
        let earlier = before.traffic.filter(|earlier| earlier.requests > 0);
        earlier.map_or(Ok(()), |earlier| self.check_latency("all requests", earlier.latency, now.latency))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_check_stops_at_more_errors_or_latency_but_not_at_noise() {
        let second = Duration::from_secs(1);
        let health_check =
            HealthCheckArgs { observe: second, max_error_rise: 1.0, max_latency_rise: 3.0, max_gap: second };
        let measured = |(p90_ms, errors, p99_ms): (u64, u64, u64)| Measurement {
            canary: Observation { p90: Duration::from_millis(p90_ms), ..Observation::default() },
            traffic: Some(Traffic { requests: 100, errors, latency: Duration::from_millis(p99_ms) }),
        };
        for (after, stops) in [((15, 2, 50), false), ((30, 0, 20), true), ((2, 3, 20), true), ((2, 0, 70), true)] {
            assert_eq!(health_check.compare(&measured((2, 0, 20)), &measured(after)).is_err(), stops, "{after:?}");
        }
    }
}
