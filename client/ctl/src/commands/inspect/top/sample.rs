//! One response about the load, with the rates and shares that follow from it.

use clap::ValueEnum;
use holdfast_client::proto::v1::load_request::Measure;
use holdfast_client::proto::v1::{LoadResponse, LoadRow};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum By {
    Requests,
    Bytes,
    Time,
}

impl By {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Bytes => "bytes",
            Self::Time => "time",
        }
    }

    pub(super) fn to_measure(self) -> Measure {
        match self {
            Self::Requests => Measure::Requests,
            Self::Bytes => Measure::Bytes,
            Self::Time => Measure::Time,
        }
    }

    fn sum_in(self, row: &LoadRow) -> u64 {
        match self {
            Self::Requests => row.requests,
            Self::Bytes => row.bytes,
            Self::Time => row.time_us,
        }
    }
}

pub(super) struct Sample {
    pub(super) load: LoadResponse,
    pub(super) by: By,
    /// Empty for all calls.
    pub(super) prefix: Vec<u8>,
}

impl Sample {
    /// The server may have rounded the requested period up.
    pub(super) fn period_s(&self) -> u64 {
        self.load.to_unix_s.saturating_sub(self.load.from_unix_s).max(1)
    }

    pub(super) fn per_s(&self, sum: u64) -> u64 {
        sum / self.period_s()
    }

    pub(super) fn share_percent(&self, row: &LoadRow) -> u64 {
        let total = self.load.total.as_ref().map_or(0, |total| self.by.sum_in(total));
        self.by.sum_in(row).saturating_mul(100).saturating_add(total / 2).checked_div(total).unwrap_or(0).min(100)
    }
}
