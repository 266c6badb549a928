//! Generates messages, services and the JSON form of messages from the `.proto` files, without `protoc`.

use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use prost::Message as _;
use prost_types::{FileDescriptorProto, FileDescriptorSet};

const FOLDER: &str = "..";
const HEALTH_PACKAGE: &str = "grpc.health.v1";
const FILES: &[&str] = &[
    "grpc/health/v1/health.proto",
    "vaylix/admin/v1/access.proto",
    "vaylix/admin/v1/activity.proto",
    "vaylix/admin/v1/archive.proto",
    "vaylix/admin/v1/audit.proto",
    "vaylix/admin/v1/backup.proto",
    "vaylix/admin/v1/cluster.proto",
    "vaylix/admin/v1/configuration.proto",
    "vaylix/admin/v1/flags.proto",
    "vaylix/admin/v1/identity.proto",
    "vaylix/admin/v1/keys.proto",
    "vaylix/admin/v1/live.proto",
    "vaylix/admin/v1/maintenance.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={FOLDER}/grpc");
    println!("cargo::rerun-if-changed={FOLDER}/vaylix");
    let out = PathBuf::from(std::env::var_os("OUT_DIR").ok_or("no OUT_DIR")?);
    let descriptors = protox::compile(FILES, [Path::new(FOLDER)])?;
    let encoded = descriptors.encode_to_vec();
    std::fs::write(out.join("descriptors.bin"), &encoded)?;
    // The control plane serves its own services from one table: of those, only the clients are generated.
    let (health, own): (Vec<_>, Vec<_>) =
        descriptors.file.into_iter().partition(|file| file.package() == HEALTH_PACKAGE);
    std::fs::write(out.join("methods.rs"), methods(&own)?)?;
    for (file, has_server) in [(health, true), (own, false)] {
        tonic_prost_build::configure()
            .build_transport(false)
            .build_server(has_server)
            .emit_rerun_if_changed(false)
            .compile_fds(FileDescriptorSet { file })?;
    }
    pbjson_build::Builder::new().register_descriptors(&encoded)?.build(&[".vaylix"])?;
    Ok(())
}

/// The implementations of `Rpc`, by which clients call a method: each method has a request of its own.
fn methods(files: &[FileDescriptorProto]) -> Result<String, std::fmt::Error> {
    let mut code = String::new();
    for file in files {
        for service in &file.service {
            for method in service.method.iter().filter(|method| !method.client_streaming()) {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let of_type = |name: &str| name.rsplit('.').next().unwrap_or_default().to_owned();
                let (request, response) = (of_type(method.input_type()), of_type(method.output_type()));
                let kind = if method.server_streaming() { "ServerStreaming" } else { "Unary" };
                writeln!(code, "impl crate::{kind} for {request} {{}}\nimpl crate::Rpc for {request} {{")?;
                writeln!(code, "type Response = {response}; const PATH: &'static str = {path:?}; }}")?;
            }
        }
    }
    Ok(code)
}
