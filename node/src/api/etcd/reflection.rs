//! gRPC server reflection, so that tools such as grpcurl need no `.proto` files. Both protocol versions are served, as
//! tools differ.

use std::collections::BTreeSet;

use holdfast_proto::CLIENT_DESCRIPTORS;
use prost_reflect::DescriptorPool;
use tonic::service::Routes;
use tonic_reflection::server::Builder;

/// A request has only names. The library keeps several copies of the largest one for as long as its stream is open.
const REQUEST_BYTES_MAX: usize = 4096;

/// Adds both services. They expose the schema only.
pub fn add(routes: Routes) -> Routes {
    const SCHEMA_COMPILED_IN: &str = "the contract was compiled into this program";
    let of_contract = || Builder::configure().register_encoded_file_descriptor_set(CLIENT_DESCRIPTORS);
    routes
        .add_service(of_contract().build_v1().expect(SCHEMA_COMPILED_IN).max_decoding_message_size(REQUEST_BYTES_MAX))
        .add_service(
            of_contract().build_v1alpha().expect(SCHEMA_COMPILED_IN).max_decoding_message_size(REQUEST_BYTES_MAX),
        )
}

/// Full names of the services on the client port.
pub fn service_names() -> BTreeSet<String> {
    let pool = DescriptorPool::decode(CLIENT_DESCRIPTORS).expect("the contract was compiled into this program");
    pool.services().map(|service| service.full_name().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_services_are_not_listed() {
        let names = service_names();
        for name in ["etcdserverpb.KV", "etcdserverpb.Watch", "grpc.health.v1.Health", "holdfast.v1.Topology"] {
            assert!(names.contains(name), "{name} is missing in {names:?}");
        }
        assert!(!names.iter().any(|name| name.starts_with("holdfast.peer")), "{names:?}");
    }
}
