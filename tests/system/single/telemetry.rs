//! Spans on their way from a server to a collector.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value};
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use tonic::{Request, Response, Status};
use vaylix_proto::request::Metadata;
use vaylix_proto::{Command, Reply};
use vaylix_testkit::{Cluster, Server, http, wait, wire};

use crate::support::refusing_address;

const TRACE: [u8; 16] = [0x4b; 16];
const FAST: &str = "OTEL_BSP_SCHEDULE_DELAY=20";

/// The spans that a collector has received.
#[derive(Clone, Default)]
struct ReceivedSpans(Arc<Mutex<Vec<ReceivedSpan>>>);

/// A span and the resource that sent it.
#[derive(Clone)]
struct ReceivedSpan {
    resource: BTreeMap<String, String>,
    span: Span,
}

impl ReceivedSpan {
    fn attribute(&self, name: &str) -> String {
        attributes(&self.span.attributes).remove(name).unwrap_or_default()
    }

    fn links_to(&self, other: &Self) -> bool {
        self.span
            .links
            .iter()
            .any(|link| (&link.trace_id, &link.span_id) == (&other.span.trace_id, &other.span.span_id))
    }

    fn is_child_of(&self, other: &Self) -> bool {
        (&self.span.trace_id, &self.span.parent_span_id) == (&other.span.trace_id, &other.span.span_id)
            && self.span.start_time_unix_nano >= other.span.start_time_unix_nano
    }

    fn has_failed(&self) -> bool {
        self.span.status.as_ref().is_some_and(|status| status.code == StatusCode::Error as i32)
    }
}

fn attributes(given: &[KeyValue]) -> BTreeMap<String, String> {
    let all: BTreeMap<_, _> = given
        .iter()
        .map(|attribute| {
            let value = match attribute.value.as_ref().and_then(|value| value.value.as_ref()) {
                Some(any_value::Value::StringValue(text)) => text.clone(),
                Some(any_value::Value::IntValue(number)) => number.to_string(),
                other => format!("{other:?}"),
            };
            (attribute.key.clone(), value)
        })
        .collect();
    assert_eq!(all.len(), given.len(), "each is there once: {given:?}");
    all
}

#[tonic::async_trait]
impl TraceService for ReceivedSpans {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        if request.metadata().get("x-key").is_none_or(|key| key != "of the test") {
            return Err(Status::unauthenticated("the header is missing"));
        }
        let mut all = self.0.lock().expect("no thread panics with it");
        for sent in request.into_inner().resource_spans {
            let resource = attributes(&sent.resource.unwrap_or_default().attributes);
            let spans = sent.scope_spans.into_iter().flat_map(|scope| scope.spans);
            all.extend(spans.map(|span| ReceivedSpan { resource: resource.clone(), span }));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// A collector on a port of its own, as long as it lives.
struct Collector {
    spans: ReceivedSpans,
    address: SocketAddr,
    _runtime: tokio::runtime::Runtime,
}

impl Collector {
    fn start() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let spans = ReceivedSpans::default();
        let service = TraceServiceServer::new(spans.clone());
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a port");
        let address = listener.local_addr().expect("its address");
        runtime.spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.expect("it listens");
                let service = TowerToHyperService::new(service.clone());
                let connection = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
                    .serve_connection(TokioIo::new(stream), service);
                // A server that stops may break it off.
                tokio::spawn(async move { drop(connection.await) });
            }
        });
        Self { spans, address, _runtime: runtime }
    }

    fn variables(&self) -> Vec<String> {
        [
            &format!("OTEL_EXPORTER_OTLP_ENDPOINT=http://{}", self.address),
            "OTEL_EXPORTER_OTLP_HEADERS=x-key=of the test",
            "OTEL_RESOURCE_ATTRIBUTES=deployment.environment.name=test",
            FAST,
        ]
        .map(str::to_owned)
        .to_vec()
    }

    fn all(&self) -> Vec<ReceivedSpan> {
        self.spans.0.lock().expect("no thread panics with it").clone()
    }

    fn find(&self, matches: impl Fn(&ReceivedSpan) -> bool) -> Option<ReceivedSpan> {
        self.all().into_iter().find(matches)
    }

    /// The span with this name and one attribute, as soon as there is one.
    fn await_span(&self, name: &str, (key, value): (&str, &str)) -> ReceivedSpan {
        wait::until(&format!("{name} with {key}={value}"), || {
            self.find(|received| received.span.name == name && received.attribute(key) == value)
        })
    }
}

fn flags(variables: &[String]) -> Vec<&str> {
    variables.iter().map(String::as_str).collect()
}

fn traced(trace_id: [u8; 16]) -> Metadata {
    Metadata { trace_id: Some(trace_id), ..Metadata::default() }
}

#[test]
fn a_write_is_traced_from_its_connection_to_the_applied_entry() {
    let collector = Collector::start();
    let variables = collector.variables();
    let mut server = Server::start(&flags(&variables)).unwrap();
    let mut client = wire::Connection::login(server.address()).unwrap();
    let set = wire::set_command("a-secret-key", Bytes::from_static(b"a-secret-value"));
    assert_eq!(client.call_with(&traced(TRACE), &set).unwrap(), Ok(Reply::Ok));

    let request = collector.await_span("request", ("db.operation.name", "SET"));
    assert_eq!(request.span.trace_id, TRACE);
    assert!(request.span.parent_span_id.is_empty(), "VTP2 names no span");
    assert_eq!(request.span.kind, SpanKind::Server as i32);
    assert_eq!(request.attribute("db.system.name"), "vaylix");
    assert!(!request.has_failed());
    let part = |name: &str, of: &ReceivedSpan| {
        wait::until(name, || {
            collector.find(|received| received.span.name == name && received.is_child_of(of))
        })
    };
    let proposal = part("proposal", &request);
    assert_eq!(proposal.attribute("batch.commands"), "1");
    let index: u64 = proposal.attribute("log.index").parse().unwrap();
    let (sync, apply) = (part("wal_sync", &proposal), part("apply", &proposal));
    assert_eq!(apply.attribute("log.index"), index.to_string());
    assert!(
        sync.span.end_time_unix_nano <= apply.span.start_time_unix_nano,
        "a node that is alone applies what is on disk"
    );
    assert!(apply.span.end_time_unix_nano <= proposal.span.end_time_unix_nano);
    assert!(proposal.span.end_time_unix_nano <= request.span.end_time_unix_nano);

    // What is asked for without a trace has one of its own. A refusal says why, and is no failure of the server.
    let incr = Command::Incr { key: "a-secret-key".into() };
    let refusal = client.call(&incr).unwrap().unwrap_err();
    let failed = collector.await_span("request", ("db.operation.name", "INCR"));
    assert!(!failed.has_failed());
    assert_eq!(failed.attribute("error.type"), &*refusal.code);
    assert_ne!(failed.span.trace_id, TRACE);
    assert_ne!(failed.span.trace_id, [0; 16]);
    assert_eq!(client.call_with(&traced([0; 16]), &Command::DbSize).unwrap(), Ok(Reply::Count(1)));
    let unnamed = collector.await_span("request", ("db.operation.name", "DBSIZE"));
    assert_ne!(unnamed.span.trace_id, [0; 16], "zeros are no trace");

    drop(client);
    assert!(server.stop("TERM").unwrap().success());
    let connection =
        collector.find(|received| received.span.name == "connection" && request.links_to(received));
    let connection = connection.expect("a stop sends what there is");
    assert_ne!(connection.attribute("peer"), "");
    assert_eq!(connection.resource["service.name"], "vaylix");
    assert_eq!(connection.resource["service.version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(connection.resource["deployment.environment.name"], "test");
    assert!(connection.resource["service.instance.id"].parse::<u64>().is_ok(), "{:?}", connection.resource);
    for received in collector.all() {
        let text = format!("{:?}", received.span);
        assert!(!text.contains("secret") && !text.contains("password"), "{text}");
    }
}

#[test]
fn a_request_of_the_control_plane_joins_the_trace_of_its_client() {
    let collector = Collector::start();
    let variables = collector.variables();
    let mut server = Server::start(&flags(&variables)).unwrap();
    let admin = server.admin_address().unwrap();
    let status_of = |path: &str, parent: &str| {
        let authorization = http::basic(wire::DEFAULT_LOGIN.0, wire::DEFAULT_LOGIN.1);
        let headers = [("authorization", authorization.as_str()), ("traceparent", parent)];
        http::request(admin, "GET", path, &headers, b"").unwrap().status
    };
    let (trace, span) = ("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331");
    assert_eq!(status_of("/v1/cluster/status", &format!("00-{trace}-{span}-01")), 200);
    let request = collector.await_span("request", ("http.route", "/v1/cluster/status"));
    assert_eq!(request.span.trace_id, wire::unhex(trace).unwrap());
    assert_eq!(request.span.parent_span_id, wire::unhex(span).unwrap());
    assert_eq!(request.span.kind, SpanKind::Server as i32);
    assert_eq!(request.attribute("http.request.method"), "GET");
    assert_eq!(request.attribute("http.response.status_code"), "200");
    assert_eq!(request.attribute("surface"), "http");

    // A client that does not want its spans kept gets none; a parent that is none is none.
    assert_eq!(status_of("/v1/backups", &format!("00-{trace}-{span}-00")), 200);
    assert_eq!(status_of("/livez", &format!("00-{trace}-{span}-01")), 200);
    assert_eq!(status_of("/v1/backups/a-secret-name/verify", &format!("00-{trace}-{span}-01-more")), 405);
    let refused = collector.await_span("request", ("http.route", "/v1/backups/{name}/verify"));
    assert_ne!(refused.span.trace_id, wire::unhex(trace).unwrap());
    assert_eq!(refused.attribute("error.type"), "SRV-016");
    let status = refused.span.attributes.iter().find(|one| one.key == "http.response.status_code").unwrap();
    let number = any_value::Value::IntValue(405);
    assert_eq!(status.value.as_ref().and_then(|value| value.value.as_ref()), Some(&number));
    assert!(refused.span.parent_span_id.is_empty() && !refused.has_failed());

    assert!(server.stop("TERM").unwrap().success());
    let connection =
        collector.find(|received| received.span.name == "connection" && request.links_to(received));
    assert!(connection.is_some(), "its connection is told of too");
    let routes: Vec<_> = collector.all().iter().map(|received| received.attribute("http.route")).collect();
    assert!(!routes.contains(&"/v1/backups".to_owned()), "{routes:?}");
    for received in collector.all() {
        let text = format!("{:?}", received.span);
        assert!(!text.contains("secret") && !text.contains("livez"), "{text}");
    }
}

#[test]
fn a_write_is_traced_to_its_replication() {
    let collector = Collector::start();
    let variables = collector.variables();
    let cluster = Cluster::start(3, &flags(&variables));
    // A member that is slow hears of an entry when it is over already, so one write need not be followed to any. The leadership may
    // move meanwhile.
    let mut client = None;
    let replicated = wait::until("a write is followed to a member", || {
        let mut leader = match client.take() {
            Some(leader) => leader,
            None => wire::Connection::login(cluster.addresses()[cluster.find_leader()?]).ok()?,
        };
        leader.call_with(&traced(TRACE), &wire::set_command("k", "v")).ok()?.ok()?;
        client = Some(leader);
        collector.find(|received| received.span.name == "replication")
    });
    assert_eq!(replicated.span.trace_id, TRACE);
    assert_eq!(replicated.span.kind, SpanKind::Client as i32);
    assert_ne!(replicated.attribute("peer.node"), "");
    assert_ne!(replicated.attribute("peer.node"), replicated.resource["service.instance.id"]);
    let proposal = wait::until("its proposal", || {
        collector.find(|received| received.span.name == "proposal" && replicated.is_child_of(received))
    });
    assert_eq!(proposal.attribute("batch.commands"), "1");
}

#[test]
fn a_collector_that_is_down_or_silent_delays_no_client() {
    let down = refusing_address();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    for address in [down, silent.local_addr().unwrap()] {
        let endpoint = format!("OTEL_EXPORTER_OTLP_ENDPOINT=http://{address}");
        let queue = "OTEL_BSP_MAX_QUEUE_SIZE=4";
        let flags = [endpoint.as_str(), queue, "OTEL_BSP_MAX_EXPORT_BATCH_SIZE=4", FAST];
        let mut server = Server::start(&flags).unwrap();
        let mut client = wire::Connection::login(server.address()).unwrap();
        for at in 0..200 {
            client.call(&wire::set_command(&format!("k{at}"), "v")).unwrap().unwrap();
        }
        assert_eq!(client.call(&Command::DbSize).unwrap(), Ok(Reply::Count(200)));
        let expected = if address == down { "OTLP export failed" } else { "SpanDroppingStarted" };
        server.wait_for_log(expected).unwrap();
        assert!(server.stop("TERM").unwrap().success(), "{address}");
        server.restart().unwrap();
        assert!(server.stop("TERM").unwrap().success(), "{address}");
    }
    let (mut stream, _) = silent.accept().unwrap();
    let mut first = [0; 14];
    stream.read_exact(&mut first).unwrap();
    assert_eq!(&first, b"PRI * HTTP/2.0", "it was tried");
}

#[test]
fn invalid_settings_prevent_the_start() {
    let address = refusing_address();
    let (plain, encrypted) = (format!("http://{address}"), format!("https://{address}"));
    for (endpoint, variable, expected) in [
        (plain.as_str(), "OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf", "OTEL_EXPORTER_OTLP_PROTOCOL"),
        (&plain, "OTEL_TRACES_EXPORTER=zipkin", "OTEL_TRACES_EXPORTER"),
        (&plain, "OTEL_TRACES_SAMPLER=never", "OTEL_TRACES_SAMPLER"),
        (&plain, "OTEL_BSP_MAX_QUEUE_SIZE=99999999999", "OTEL_BSP_MAX_QUEUE_SIZE"),
        (&plain, "OTEL_BSP_SCHEDULE_DELAY=0", "OTEL_BSP_SCHEDULE_DELAY"),
        ("not an address", FAST, "OTEL_EXPORTER_OTLP_ENDPOINT"),
        (&encrypted, "OTEL_EXPORTER_OTLP_CERTIFICATE=/nowhere", "OTEL_EXPORTER_OTLP_CERTIFICATE"),
    ] {
        let refused = Server::start(&[&format!("OTEL_EXPORTER_OTLP_ENDPOINT={endpoint}"), variable]);
        let text = refused.expect_err("it does not start").to_string();
        assert!(text.contains("[SRV-030]") && text.contains(expected), "{text}");
    }
}
