//! Compiles the `.proto` files with protox, a protobuf compiler in Rust, so no system protoc is needed.

use std::path::PathBuf;

use protox::prost::Message;

/// The Raft log, the archive, and the protocols with members and plugins. All other files are client APIs.
const INTERNAL: [&str; 5] = [
    "holdfast/archive.proto",
    "holdfast/log.proto",
    "holdfast/peer.proto",
    "holdfast/peer_migration.proto",
    "grpc/kms.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "etcd/kv.proto",
        "etcd/rpc.proto",
        "etcd/auth.proto",
        "etcd/auth_rpc.proto",
        "grpc/health.proto",
        "grpc/kms.proto",
        "etcd/lock.proto",
        "etcd/election.proto",
        "holdfast/batch.proto",
        "holdfast/fencing.proto",
        "holdfast/policy.proto",
        "holdfast/inspect.proto",
        "holdfast/log.proto",
        "holdfast/v1.proto",
        "holdfast/operations.proto",
        "holdfast/peer.proto",
        "holdfast/peer_migration.proto",
        "holdfast/backup.proto",
        "holdfast/archive.proto",
        "holdfast/replication.proto",
        "holdfast/migration.proto",
        "holdfast/recovery.proto",
    ];
    for file in files {
        println!("cargo:rerun-if-changed={file}");
    }
    let needed = files.into_iter().filter(|file| cfg!(feature = "internal") || !INTERNAL.contains(file));
    let descriptors = protox::compile(needed, ["."])?;

    // Descriptors for the JSON gateway and the reflection service, without comments.
    let mut for_clients = descriptors.clone();
    for_clients.file.retain(|file| !INTERNAL.contains(&file.name()));
    for_clients.file.iter_mut().for_each(|file| file.source_code_info = None);
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("client_descriptors.bin"), for_clients.encode_to_vec())?;

    tonic_prost_build::configure()
        // Keeps clients generic over their channel, so that the simulator can use its own network.
        .build_transport(false)
        .bytes(".")
        // They have secrets.
        .skip_debug([".holdfast.v1.SourceLogin", ".holdfast.v1.KeyringRequest", ".holdfast.archive.v1.DataKey"])
        .skip_debug([".holdfast.archive.v1.DataKeys"])
        .compile_fds(descriptors)?;
    for entry in std::fs::read_dir(out)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "rs") {
            let code = without_async_trait(&std::fs::read_to_string(&path)?).ok_or("unknown form of a server trait")?;
            std::fs::write(path, code)?;
        }
    }
    Ok(())
}

/// Declares the methods of the server traits as `fn ... -> impl Future`, so a server implements them with a plain
/// `async fn`. In each method of an `async_trait`, rustc proves `Send` and `Sync` again for every type that the future
/// can reach (rust-lang/rust#87012), which doubled the time to check the server.
fn without_async_trait(code: &str) -> Option<String> {
    let mut parts = code.split("#[async_trait]");
    let mut plain = parts.next()?.to_owned();
    for part in parts {
        let (declaration, rest) = part.split_at(part.find("\n    }\n")?);
        let mut methods = declaration.split("async fn ");
        plain += methods.next()?;
        for method in methods {
            let (signature, after) = method.split_once(';')?;
            let (head, output) = signature.split_once(") -> ")?;
            plain += &format!("fn {head}) -> impl Future<Output = {output}> + Send;{after}");
        }
        plain += rest;
    }
    Some(plain)
}
