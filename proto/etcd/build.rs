//! Generates the messages and their JSON form from the `.proto` files, without `protoc`.

use std::error::Error;

use prost::Message as _;

const FILES: &[&str] =
    &["kv.proto", "rpc.proto", "lock.proto", "election.proto", "../grpc/health/v1/health.proto"];

fn main() -> Result<(), Box<dyn Error>> {
    for file in FILES {
        println!("cargo::rerun-if-changed={file}");
    }
    let descriptors = protox::compile(FILES, [".", "../grpc"])?;
    let encoded = descriptors.encode_to_vec();
    tonic_prost_build::configure()
        .build_client(false)
        .build_server(false)
        .bytes(".")
        .emit_rerun_if_changed(false)
        .compile_fds(descriptors)?;
    pbjson_build::Builder::new()
        .register_descriptors(&encoded)?
        .preserve_proto_field_names()
        .ignore_unknown_fields()
        .build(&["."])?;
    Ok(())
}
