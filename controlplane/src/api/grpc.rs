//! The gRPC form of operations, and the methods with streams.

use std::convert::Infallible;
use std::pin::Pin;

use axum::Router;
use axum::body::Body;
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use http::Request;
use prost::Message;
use tokio_stream::{Stream, StreamExt as _};
use tonic::server::Grpc;
use tonic::service::Routes;
use tonic::{Request as GrpcRequest, Response as GrpcResponse, Status, Streaming};
use tower::{Service, service_fn};
use vaylix_admin_proto::health::health_server::HealthServer;
use vaylix_admin_proto::v1::{
    DownloadBackupRequest, SaveBackupRequest, TailEventsRequest, VerifyStorageRequest, WatchRequest,
    WatchStatusRequest,
};
use vaylix_admin_proto::{DESCRIPTORS, EncodedMessages, Rpc};
use vaylix_http::grpc::is_grpc;
use vaylix_services::BoxFuture;

use super::operation::{EncodedRequest, Operation, from_protobuf};
use crate::auth::RequestAuth;
use crate::error::{ApiError, Result};
use crate::health;
use crate::lifecycle::Lifecycle;
use crate::limits::BODY_BYTES_MAX;
use crate::room::MessageLen;
use crate::service::{audit, backup, cluster, maintenance, watch};

type EncodedStream = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

/// Opens the stream of responses to an encoded request.
type OpenStream = fn(RequestAuth, Bytes) -> OpeningStream;
type OpeningStream = BoxFuture<'static, Result<EncodedStream>>;

/// The methods that respond with a stream.
pub(super) const STREAMS: [(&str, OpenStream); 6] = [
    (WatchStatusRequest::PATH, |auth, _| encode_stream(cluster::watch_status(auth))),
    (VerifyStorageRequest::PATH, |auth, request| open(auth, request, maintenance::verify_storage)),
    (DownloadBackupRequest::PATH, |auth, request| open(auth, request, backup::download)),
    (SaveBackupRequest::PATH, |auth, request| open(auth, request, backup::save)),
    (TailEventsRequest::PATH, |auth, request| open(auth, request, audit::tail)),
    (WatchRequest::PATH, |auth, request| open(auth, request, watch::responses)),
];
pub(super) const UPLOAD_BACKUP: &str = "/vaylix.admin.v1.BackupService/UploadBackup";

fn open<Q: Rpc, F, S>(auth: RequestAuth, request: Bytes, handler: fn(RequestAuth, Q) -> F) -> OpeningStream
where
    F: Future<Output = Result<S>> + Send + 'static,
    S: Stream<Item = Result<Q::Response>> + Send + 'static,
{
    encode_stream(async move { handler(auth, from_protobuf(request)?).await })
}

fn encode_stream<M: Message, S: Stream<Item = Result<M>> + Send + 'static>(
    stream: impl Future<Output = Result<S>> + Send + 'static,
) -> OpeningStream {
    Box::pin(async {
        let encoded = stream.await?.map(|message| Ok(message?.encode_to_vec().into()));
        Ok(Box::pin(encoded) as EncodedStream)
    })
}

/// The methods of all services.
pub(super) fn router(operations: &'static [Operation], lifecycle: &Lifecycle) -> Router {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            // Tools need `google.rpc.ErrorInfo` to decode the details of an error.
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
    };
    let health = HealthServer::new(health::Service(lifecycle.clone()));
    let built = "the descriptors were encoded by the same build";
    let mut router = Routes::new(health.max_decoding_message_size(BODY_BYTES_MAX))
        .add_service(reflection().build_v1().expect(built).max_decoding_message_size(BODY_BYTES_MAX))
        .add_service(reflection().build_v1alpha().expect(built).max_decoding_message_size(BODY_BYTES_MAX))
        .into_axum_router();
    let unary = operations.iter().map(|operation| (operation.grpc_path, Kind::Unary(operation)));
    let streams = STREAMS.map(|(path, open)| (path, Kind::ServerStreaming(open)));
    let upload = (UPLOAD_BACKUP, Kind::Upload);
    for (path, kind) in unary.chain(streams).chain([upload]) {
        router = router.route_service(path, service_fn(move |request| call(kind, request)));
    }
    router.route_layer(axum::middleware::from_fn(only_grpc))
}

/// For other protocols than gRPC, the library answers 200 and puts the error where only gRPC clients see it.
async fn only_grpc(request: Request<Body>, next: Next) -> Response {
    if is_grpc(request.headers()) { next.run(request).await } else { ApiError::not_grpc().into_http(None) }
}

#[derive(Clone, Copy)]
enum Kind {
    Unary(&'static Operation),
    ServerStreaming(OpenStream),
    Upload,
}

/// Answers a call of a method.
async fn call(kind: Kind, mut request: Request<Body>) -> Result<Response, Infallible> {
    // The middleware has added it.
    let Some(auth) = request.extensions_mut().remove::<RequestAuth>() else {
        return Ok(Status::internal("the request has no origin").into_http());
    };
    let bytes_max =
        if let Kind::Unary(operation) = kind { operation.body_bytes_max() } else { BODY_BYTES_MAX };
    let mut grpc = Grpc::new(EncodedMessages).max_decoding_message_size(bytes_max);
    let response = match kind {
        Kind::Unary(operation) => {
            let run = |request: GrpcRequest<Bytes>| {
                let request = EncodedRequest::Protobuf(request.into_inner());
                let message = (operation.run)(operation, auth.clone(), request);
                async { message.await.map(with_len).map_err(Status::from) }
            };
            grpc.unary(service_fn(run), request).await
        }
        Kind::ServerStreaming(open) => {
            grpc.server_streaming(method(|request| open(auth.clone(), request)), request).await
        }
        Kind::Upload => {
            grpc.client_streaming(method(|messages| upload(auth.clone(), messages)), request).await
        }
    };
    Ok(response.map(Body::new))
}

fn with_len(message: Bytes) -> GrpcResponse<Bytes> {
    let len = MessageLen(message.len());
    let mut response = GrpcResponse::new(message);
    response.extensions_mut().insert(len);
    response
}

/// A handler in the form that the library takes.
fn method<Q, R, E: Into<Status>, F: Future<Output = Result<R, E>> + Send>(
    handler: impl Fn(Q) -> F,
) -> impl Service<GrpcRequest<Q>, Response = GrpcResponse<R>, Error = Status, Future: Send> {
    service_fn(move |request: GrpcRequest<Q>| {
        let response = handler(request.into_inner());
        async { response.await.map(GrpcResponse::new).map_err(E::into) }
    })
}

async fn upload(auth: RequestAuth, messages: Streaming<Bytes>) -> Result<Bytes, Status> {
    let messages = messages.map(|message| Ok(from_protobuf(message?)?));
    Ok(backup::upload(auth, Box::pin(messages)).await?.encode_to_vec().into())
}
