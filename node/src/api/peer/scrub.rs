//! Auditor: hashes of this member's data for comparison, requested by another member, and the results.

use holdfast_proto::peer;
use holdfast_proto::peer::auditor_server::Auditor;
use tonic::{Request, Response, Status};

use crate::ops::{Ops, answer_to_wire, request_from_wire};

pub struct AuditorService {
    ops: Ops,
}

impl AuditorService {
    pub fn new(ops: Ops) -> Self {
        Self { ops }
    }

    /// The flag is read after the hash, so it is not older than the state that was hashed.
    fn respond(&self, answer: peer::HashChunkResponse) -> Response<peer::HashChunkResponse> {
        Response::new(peer::HashChunkResponse { is_unconfirmed: self.ops.store().is_unconfirmed(), ..answer })
    }
}

#[tonic::async_trait]
impl Auditor for AuditorService {
    async fn hash_chunk(
        &self,
        request: Request<peer::HashChunkRequest>,
    ) -> Result<Response<peer::HashChunkResponse>, Status> {
        let request = request.into_inner();
        self.ops.peers().check(request.envelope.as_ref())?;
        let answer = match request_from_wire(request) {
            Ok(request) => self.ops.hash_chunk(request).await,
            Err(answer) => answer,
        };
        Ok(self.respond(answer_to_wire(answer)))
    }

    async fn hash_metadata(
        &self,
        request: Request<peer::HashMetadataRequest>,
    ) -> Result<Response<peer::HashChunkResponse>, Status> {
        let request = request.into_inner();
        self.ops.peers().check(request.envelope.as_ref())?;
        Ok(self.respond(answer_to_wire(self.ops.metadata_hash(request.index).await)))
    }

    async fn report(&self, request: Request<peer::AuditReport>) -> Result<Response<peer::Blank>, Status> {
        let report = request.into_inner();
        self.ops.peers().check(report.envelope.as_ref())?;
        let result = report.result.ok_or_else(|| Status::invalid_argument("audit report without a result"))?;
        self.ops.accept_audit_report(result, report.verified_members).await;
        Ok(Response::new(peer::Blank {}))
    }

    async fn last_report(
        &self,
        request: Request<peer::LastReportRequest>,
    ) -> Result<Response<peer::LastReportResponse>, Status> {
        self.ops.peers().check(request.get_ref().envelope.as_ref())?;
        Ok(Response::new(peer::LastReportResponse { result: self.ops.last_audit() }))
    }
}
