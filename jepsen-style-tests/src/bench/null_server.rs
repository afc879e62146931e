//! Accepts puts, answers gets with a value of the right size, and uses neither disk nor peers. Its rate and CPU are
//! those of the generator and gRPC.

use std::net::SocketAddr;

use bytes::Bytes;
use holdfast_proto::etcdserverpb::kv_server::{Kv, KvServer};
use holdfast_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use holdfast_proto::mvccpb::KeyValue;
use tonic::{Request, Response, Status};

use crate::bench::dataset::value_bytes_of;
use crate::bench::error::BenchError;

pub const VALUE_BYTES_MAX: usize = 1_000_000;

struct NullService {
    zeros: Bytes,
}

/// Ends when standard input closes, which means that the parent process has exited.
pub async fn serve(listen: SocketAddr) -> Result<(), BenchError> {
    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        std::process::exit(0);
    });
    answer(listen).await
}

pub async fn answer(listen: SocketAddr) -> Result<(), BenchError> {
    let service = KvServer::new(NullService { zeros: vec![0; VALUE_BYTES_MAX].into() });
    let serving = tonic::transport::Server::builder().add_service(service).serve(listen).await;
    serving.map_err(|error| BenchError::Runtime(std::io::Error::other(error)))
}

fn header() -> Option<ResponseHeader> {
    Some(ResponseHeader { cluster_id: 1, member_id: 1, revision: 1, raft_term: 1 })
}

#[tonic::async_trait]
impl Kv for NullService {
    async fn put(&self, _: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        Ok(Response::new(PutResponse { header: header(), prev_kv: None }))
    }

    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let key = request.into_inner().key;
        let size = value_bytes_of(&key).unwrap_or(0).min(VALUE_BYTES_MAX);
        let value = self.zeros.slice(..size);
        let kv = KeyValue { key, value, create_revision: 1, mod_revision: 1, version: 1, lease: 0 };
        Ok(Response::new(RangeResponse { header: header(), kvs: vec![kv], more: false, count: 1 }))
    }

    type RangeStreamStream = futures::stream::Empty<Result<RangeStreamResponse, Status>>;

    async fn range_stream(&self, _: Request<RangeRequest>) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(Status::unimplemented("puts and gets only"))
    }

    async fn delete_range(&self, _: Request<DeleteRangeRequest>) -> Result<Response<DeleteRangeResponse>, Status> {
        Err(Status::unimplemented("puts and gets only"))
    }

    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        Err(Status::unimplemented("puts and gets only"))
    }

    async fn compact(&self, _: Request<CompactionRequest>) -> Result<Response<CompactionResponse>, Status> {
        Err(Status::unimplemented("puts and gets only"))
    }
}
