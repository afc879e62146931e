//! Scrubs, which compare the data of all members. Holdfast only.

use std::time::Duration;

use holdfast_proto::v1::scrub_client::ScrubClient;
use holdfast_proto::v1::scrub_update::Update;
use holdfast_proto::v1::{LastScrubRequest, LastScrubResponse, RunScrubRequest, ScrubResult, ScrubbedRange};

use holdfast_client::internal::Route;
use holdfast_client::internal::Target;
use holdfast_client::internal::{interrupted, next_message};
use holdfast_client::{Client, Error};

/// Longest wait for the next range. The whole scrub has no time limit.
const RANGE_TIMEOUT: Duration = Duration::from_secs(900);

/// How much of the members' time a scrub takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScrubPace {
    /// As fast as possible. Reads of clients become slower meanwhile.
    Full,
    /// 2 % of a thread, like the regular scrub.
    Background,
}

/// Comparisons of the data of all members.
#[easy_ext::ext(Scrub)]
impl Client {
    /// Compares the data of all members now. Calls `on_range` with each range of keys, in order. An empty prefix means
    /// all keys; only then a member that differs from the majority is repaired at once.
    ///
    /// # Errors
    /// [`Error::Interrupted`] if the scrub has not finished: start it again.
    pub async fn scrub(
        &self,
        prefix: impl Into<Vec<u8>>,
        pace: ScrubPace,
        mut on_range: impl FnMut(ScrubbedRange),
    ) -> Result<ScrubResult, Error> {
        let request = &RunScrubRequest { prefix: prefix.into().into(), paced: pace == ScrubPace::Background };
        let send = |channel| async move { ScrubClient::new(channel).run(request.clone()).await };
        let mut updates = self.open_stream(&Target::Leader, send).await?;
        loop {
            match next_message(&mut updates, RANGE_TIMEOUT).await?.update {
                Some(Update::Range(range)) => on_range(range),
                Some(Update::Result(result)) => return Ok(result),
                None => return Err(interrupted("no result")),
            }
        }
    }

    /// The last complete scrub that any member knows of, except the `silent_members`. Members forget it at a restart.
    pub async fn last_scrub(&self) -> Result<LastScrubResponse, Error> {
        let send = |channel, request| async move { ScrubClient::new(channel).last(request).await };
        let route = Route { target: Target::Leader, ..Route::read() };
        self.unary(route, LastScrubRequest {}, send).await
    }
}
