//! Spans and metrics for OpenTelemetry. Without the cargo feature `opentelemetry`, the same types do nothing.
//!
//! So other modules never test for the feature. Keys and values are never recorded.

#[cfg(feature = "opentelemetry")]
mod enabled;

#[cfg(not(feature = "opentelemetry"))]
pub(crate) use disabled::{Instruments, RequestSpan};
#[cfg(feature = "opentelemetry")]
pub(crate) use enabled::{Instruments, RequestSpan};

#[cfg(not(feature = "opentelemetry"))]
mod disabled {
    use std::time::Duration;

    use tonic::Status;
    use tonic::metadata::MetadataMap;

    use crate::stats::Count;
    use crate::{Error, Priority};

    #[derive(Default)]
    pub(crate) struct Instruments {}

    impl Instruments {
        pub(crate) fn add(&self, _: Count) {}
    }

    pub(crate) struct RequestSpan;

    impl RequestSpan {
        pub(crate) fn begin(_request_type: &'static str, _: Option<Priority>) -> Self {
            Self
        }

        pub(crate) fn insert_into(&self, _: &mut MetadataMap) {}

        pub(crate) fn record_failure(&mut self, _address: &str, _: &Status) {}

        pub(crate) fn end(self, _: &Instruments, _elapsed: Duration, _: Option<&Error>) {}
    }
}
