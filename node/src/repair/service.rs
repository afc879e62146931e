//! The `Repair` service of the peer protocol: what this member has of the entries and rows that another one lacks.

use std::sync::Arc;

use holdfast_base::rt;
use holdfast_proto::peer;
use holdfast_proto::peer::repair_server::Repair;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::entries::{self, inquiry};
use super::state::merge;
use crate::member::Member;
use crate::raft::Replica;

/// A search holds a whole segment in memory.
const ENTRY_READS_MAX: usize = 2;

pub struct RepairService {
    member: Arc<Member>,
    /// A search goes on after its call has timed out, and must not pile up.
    entry_reads: Arc<Semaphore>,
}

impl RepairService {
    pub fn new(member: Arc<Member>) -> Self {
        Self { member, entry_reads: Arc::new(Semaphore::new(ENTRY_READS_MAX)) }
    }

    fn replica(&self) -> &Replica {
        self.member.replica()
    }
}

impl Repair for RepairService {
    async fn fetch_entries(
        &self,
        request: Request<peer::FetchEntriesRequest>,
    ) -> Result<Response<peer::FetchEntriesResponse>, Status> {
        let message = request.into_inner();
        self.replica().check_sender(message.envelope.as_ref())?;
        let log = Arc::clone(self.replica().log());
        // The semaphore is never closed.
        let reading = Arc::clone(&self.entry_reads).acquire_owned().await.ok();
        let read = move || {
            let _reading = reading;
            entries::read_wanted(&log, &message.wanted)
        };
        let found = rt::spawn_blocking(read).await?;
        Ok(Response::new(found))
    }

    async fn fetch_terms(
        &self,
        request: Request<peer::FetchTermsRequest>,
    ) -> Result<Response<peer::FetchTermsResponse>, Status> {
        let message = request.into_inner();
        self.replica().check_sender(message.envelope.as_ref())?;
        Ok(Response::new(entries::read_terms(self.replica().log(), message.first, message.next)))
    }

    async fn find_entry(
        &self,
        request: Request<peer::FindEntryRequest>,
    ) -> Result<Response<peer::FindEntryResponse>, Status> {
        let message = request.into_inner();
        let sender = self.replica().check_sender(message.envelope.as_ref())?;
        Ok(Response::new(inquiry::answer(self.replica(), sender, message).await?))
    }

    async fn fetch_rows(
        &self,
        request: Request<peer::FetchRowsRequest>,
    ) -> Result<Response<peer::FetchRowsResponse>, Status> {
        let message = request.into_inner();
        self.replica().check_sender(message.envelope.as_ref())?;
        if self.member.is_witness() {
            return Err(Status::failed_precondition("a witness has no data"));
        }
        let wanted = message.wanted.ok_or_else(|| Status::invalid_argument("request without the wanted rows"))?;
        Ok(Response::new(merge::read_rows(self.member.store(), wanted).await?))
    }
}
