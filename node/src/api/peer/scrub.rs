//! PeerScrub: hashes of this member's data for comparison, requested by another member, and the results.

use std::sync::Arc;

use holdfast_proto::peer;
use holdfast_proto::peer::peer_scrub_server::PeerScrub;
use tonic::{Request, Response, Status};

use crate::api::Components;
use crate::member::Member;
use crate::repair::{Scrubber, answer_to_wire, request_from_wire};

pub struct PeerScrubService {
    member: Arc<Member>,
    scrubber: Arc<Scrubber>,
}

impl PeerScrubService {
    pub fn new(components: &Components) -> Self {
        let Components { member, scrubber, .. } = components.clone();
        Self { member, scrubber }
    }

    /// The flag is read after the hash, so it is not older than the state that was hashed.
    fn respond(&self, answer: peer::HashChunkResponse) -> Response<peer::HashChunkResponse> {
        Response::new(peer::HashChunkResponse { is_unconfirmed: self.member.store().is_unconfirmed(), ..answer })
    }
}

impl PeerScrub for PeerScrubService {
    async fn hash_chunk(
        &self,
        request: Request<peer::HashChunkRequest>,
    ) -> Result<Response<peer::HashChunkResponse>, Status> {
        let request = request.into_inner();
        self.member.peers().check(request.envelope.as_ref())?;
        let answer = match request_from_wire(request) {
            Ok(request) => self.scrubber.hash_chunk(request).await,
            Err(answer) => answer,
        };
        Ok(self.respond(answer_to_wire(answer)))
    }

    async fn hash_metadata(
        &self,
        request: Request<peer::HashMetadataRequest>,
    ) -> Result<Response<peer::HashChunkResponse>, Status> {
        let request = request.into_inner();
        self.member.peers().check(request.envelope.as_ref())?;
        Ok(self.respond(answer_to_wire(self.scrubber.metadata_hash(request.index).await)))
    }

    async fn report(&self, request: Request<peer::ScrubReport>) -> Result<Response<peer::Blank>, Status> {
        let report = request.into_inner();
        self.member.peers().check(report.envelope.as_ref())?;
        let result = report.result.ok_or_else(|| Status::invalid_argument("scrub report without a result"))?;
        self.scrubber.accept_scrub_report(result, report.verified_members).await;
        Ok(Response::new(peer::Blank {}))
    }

    async fn last_report(
        &self,
        request: Request<peer::LastReportRequest>,
    ) -> Result<Response<peer::LastReportResponse>, Status> {
        self.member.peers().check(request.get_ref().envelope.as_ref())?;
        Ok(Response::new(peer::LastReportResponse { result: self.scrubber.last_scrub() }))
    }
}
