//! `grpc.health.v1`, for load balancers that speak gRPC. Needs no login, like the probes of HTTP.

use std::pin::Pin;

use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status};
use vaylix_admin_proto::health::health_check_response::ServingStatus;
use vaylix_admin_proto::health::health_server::Health;
use vaylix_admin_proto::health::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
};

use crate::lifecycle::Lifecycle;
use crate::stream;

/// The services that have a state, in the order of the documentation.
const SERVICES: [&str; 4] = ["", "vaylix.data", "vaylix.data.leader", "vaylix.admin"];

/// The state of a service.
///
/// A server that is stopping reports that it does not serve, so that load balancers leave before the last responses are
/// sent.
fn state(lifecycle: &Lifecycle, service: &str) -> ServingStatus {
    let is_serving = match service {
        "" => true,
        // A node without the users of its cluster accepts no logins.
        "vaylix.admin" => lifecycle.health().is_some_and(|health| health.starting.is_none()),
        "vaylix.data" => lifecycle.health().is_some_and(|health| health.takes_clients()),
        "vaylix.data.leader" => {
            lifecycle.health().is_some_and(|health| health.takes_clients() && health.is_leader)
        }
        _ => return ServingStatus::ServiceUnknown,
    };
    if is_serving && !lifecycle.is_stopping() { ServingStatus::Serving } else { ServingStatus::NotServing }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

/// The gRPC service.
pub(crate) struct Service(pub(crate) Lifecycle);

#[tonic::async_trait]
impl Health for Service {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        match state(&self.0, &request.into_inner().service) {
            ServingStatus::ServiceUnknown => Err(Status::not_found("no such service")),
            status => Ok(Response::new(response(status))),
        }
    }

    async fn list(&self, _: Request<HealthListRequest>) -> Result<Response<HealthListResponse>, Status> {
        let statuses = SERVICES.map(|service| (service.to_owned(), response(state(&self.0, service))));
        Ok(Response::new(HealthListResponse { statuses: statuses.into() }))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let source = (self.0.clone(), request.into_inner().service);
        let states = stream::poll(self.0.changes(), source, |(lifecycle, service)| {
            let status = state(lifecycle, service);
            Box::pin(async move { Ok((status, response(status))) })
        });
        Ok(Response::new(Box::pin(states.map(|state| Ok(state?)))))
    }
}
