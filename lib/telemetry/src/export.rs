//! Exports spans to a collector, over OTLP.

use std::collections::HashSet;
use std::fmt;
use std::fs;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use opentelemetry::trace::TracerProvider as _;
use opentelemetry::{KeyValue, Value};
use opentelemetry_otlp::tonic_types::metadata::MetadataMap;
use opentelemetry_otlp::tonic_types::transport::{Certificate, ClientTlsConfig};
use opentelemetry_otlp::{ExporterBuildError, SpanExporter, WithExportConfig as _, WithTonicConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::resource::{EnvResourceDetector, TelemetryResourceDetector};
use opentelemetry_sdk::trace::{
    BatchConfig, BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracerProvider, SpanData,
    SpanExporter as _,
};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use tokio::runtime::{Handle, Runtime};
use tracing::{Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::registry::LookupSpan;
use vaylix_settings::{clean, shown};

use crate::TARGET;
use crate::trace::TraceIdGenerator;

/// How long a stop waits for the collector to accept the last spans.
const STOP_TIME_MAX: Duration = Duration::from_secs(3);

const SERVICE_NAME: &str = "service.name";
const SERVICE_VERSION: &str = "service.version";
const INSTANCE_ID: &str = "service.instance.id";

/// The settings from the environment, where it names a collector.
///
/// What is checked here is what the libraries get. They read the same environment by rules of their own: an empty variable
/// hides a general one there, and a value with a blank behind it is ignored.
pub struct Settings {
    endpoint: String,
    timeout: Option<Duration>,
    /// Headers of each request, if the libraries would not find them. They may hold a password.
    headers: HeaderMap,
    sampler: Option<Sampler>,
    delay: Option<Duration>,
    queue_size: Option<usize>,
    batch_size: Option<usize>,
    service_name: Option<String>,
    /// The authorities that certify the collector, instead of those of the system.
    authorities: Option<PathBuf>,
    /// What the environment asks for and this release does not do.
    warning: Option<String>,
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").field("service_name", &self.service_name).finish_non_exhaustive()
    }
}

/// The environment asks for something that is not supported.
#[derive(Debug, thiserror::Error)]
#[error("{variable}={value}: {advice}")]
pub struct SettingsError {
    variable: String,
    /// In quotes, and without a login.
    value: String,
    advice: &'static str,
}

/// The export cannot be set up. A collector that does not answer is no reason.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The address of the collector, or another setting in the environment, is invalid.
    #[error("invalid OpenTelemetry settings: {}", without_login(.0))]
    Exporter(ExporterBuildError),
    /// The authorities cannot be read.
    #[error("OTEL_EXPORTER_OTLP_CERTIFICATE: cannot read {path}: {source}", path = path.display())]
    Authorities {
        /// The file.
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// The system cannot start a thread for it.
    #[error("cannot start the span export thread: {0}")]
    Runtime(io::Error),
}

/// The message of a library that repeats the endpoint, in which some write a login.
fn without_login(error: &ExporterBuildError) -> String {
    let text = error.to_string();
    if text.contains('@') { "the collector address is invalid".to_owned() } else { text }
}

impl Settings {
    /// The settings from the environment; none without an endpoint, or where it turns traces off. An empty variable
    /// counts as not set.
    ///
    /// # Errors
    /// [`SettingsError`] for an unsupported protocol, exporter or sampler, and for an invalid endpoint, header, timeout
    /// or ratio: the library would continue without a message, and without spans.
    pub fn read(variable: impl Fn(&str) -> Option<String>) -> Result<Option<Self>, SettingsError> {
        let read = |name: &str| {
            variable(name).map(|value| clean(&value).to_owned()).filter(|value| !value.is_empty())
        };
        let single = |name: &str| Variable { name: name.to_owned(), value: read(name) };
        // The variable for traces wins over that for all signals.
        let otlp = |name: &str| match single(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}")) {
            Variable { value: None, .. } => single(&format!("OTEL_EXPORTER_OTLP_{name}")),
            of_traces => of_traces,
        };
        let (endpoint, exporter) = (otlp("ENDPOINT"), single("OTEL_TRACES_EXPORTER").word());
        let is_off = read("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"));
        if endpoint.value.is_none() || is_off || exporter.value.as_deref() == Some("none") {
            return Ok(None);
        }
        exporter.parse("expected otlp or none", |name| (name == "otlp").then_some(()))?;
        let advice = "only grpc is supported; collectors listen for it on port 4317";
        otlp("PROTOCOL").word().parse(advice, |name| (name == "grpc").then_some(()))?;
        let endpoint = endpoint.parse("expected http://HOST:PORT or https://HOST:PORT", parse_endpoint)?;
        let headers = otlp("HEADERS").parse("expected NAME=VALUE, separated by commas", parse_headers);

        let mut warnings = Vec::new();
        let Variable { name, value: compression } = otlp("COMPRESSION").word();
        if let Some(value) = compression.filter(|value| value != "none") {
            warnings.push(format!("{name}={}: spans are sent without compression", shown(&value)));
        }
        for Variable { name, value } in [otlp("CLIENT_CERTIFICATE"), otlp("CLIENT_KEY")] {
            if value.is_some() {
                warnings.push(format!("{name} is ignored: spans are sent without a client certificate"));
            }
        }

        Ok(Some(Self {
            endpoint: endpoint.unwrap_or_default(),
            // They may hold a password, which must not get into a log.
            headers: headers
                .map_err(|error| SettingsError { value: shown("…"), ..error })?
                .unwrap_or_default(),
            timeout: otlp("TIMEOUT").time()?,
            delay: single("OTEL_BSP_SCHEDULE_DELAY").time()?,
            queue_size: single("OTEL_BSP_MAX_QUEUE_SIZE").spans()?,
            batch_size: single("OTEL_BSP_MAX_EXPORT_BATCH_SIZE").spans()?,
            sampler: sampler(single("OTEL_TRACES_SAMPLER").word(), single("OTEL_TRACES_SAMPLER_ARG"))?,
            service_name: read("OTEL_SERVICE_NAME"),
            authorities: otlp("CERTIFICATE").value.map(PathBuf::from),
            warning: (!warnings.is_empty()).then(|| warnings.join("; ")),
        }))
    }

    /// How spans are collected before they are sent.
    fn batches(&self) -> BatchConfig {
        let mut batches = BatchConfigBuilder::default();
        if let Some(delay) = self.delay {
            batches = batches.with_scheduled_delay(delay);
        }
        if let Some(size) = self.queue_size {
            batches = batches.with_max_queue_size(size);
        }
        if let Some(size) = self.batch_size {
            batches = batches.with_max_export_batch_size(size);
        }
        batches.build()
    }

    /// The resource that sends the spans, with attributes from the environment.
    fn resource(&self, version: &'static str, node: Option<&str>) -> Resource {
        let given = Resource::builder_empty()
            .with_detectors(&[Box::new(TelemetryResourceDetector), Box::new(EnvResourceDetector::new())])
            .build();
        self.complete(&given, version, node)
    }

    /// Adds the attributes that are not given: those of the operator have priority.
    fn complete(&self, given: &Resource, version: &'static str, node: Option<&str>) -> Resource {
        let own = [(SERVICE_NAME, Some("vaylix")), (SERVICE_VERSION, Some(version)), (INSTANCE_ID, node)];
        let missing = own
            .into_iter()
            .filter(|(name, _)| given.get(&(*name).into()).is_none())
            .filter_map(|(name, value)| Some(KeyValue::new(name, value?.to_owned())));
        let service_name = self.service_name.clone().map(|name| KeyValue::new(SERVICE_NAME, name));
        Resource::builder_empty()
            .with_attributes(given.iter().map(|(name, value)| KeyValue::new(name.clone(), value.clone())))
            .with_attributes(missing)
            .with_attributes(service_name)
            .build()
    }
}

/// The longest time that makes sense here, in milliseconds.
const MILLIS_MAX: u64 = 3_600_000;
/// Most spans that may be queued: the library allocates memory for all of them.
const SPANS_MAX: usize = 1_000_000;

/// An environment variable, and its value if it is set.
struct Variable {
    name: String,
    value: Option<String>,
}

/// The setting in a variable; none if that is not set.
type Parsed<T> = Result<Option<T>, SettingsError>;

impl Variable {
    /// For one of several words, which OpenTelemetry takes in any letter case.
    fn word(self) -> Self {
        Self { value: self.value.map(|value| value.to_ascii_lowercase()), ..self }
    }

    /// Rejects a value for which `parse` returns nothing.
    fn parse<T>(self, advice: &'static str, parse: impl FnOnce(&str) -> Option<T>) -> Parsed<T> {
        let Self { name: variable, value: Some(value) } = self else { return Ok(None) };
        parse(&value).map(Some).ok_or_else(|| SettingsError { variable, value: shown(&value), advice })
    }

    fn number<T: FromStr + PartialOrd>(self, advice: &'static str, range: RangeInclusive<T>) -> Parsed<T> {
        self.parse(advice, |text| text.parse().ok().filter(|number| range.contains(number)))
    }

    fn time(self) -> Parsed<Duration> {
        Ok(self.number("expected milliseconds from 1 to 3600000", 1..=MILLIS_MAX)?.map(Duration::from_millis))
    }

    fn spans(self) -> Parsed<usize> {
        self.number("expected a number of spans from 1 to 1000000", 1..=SPANS_MAX)
    }
}

/// The address without `user:password@`, which gRPC has no use for, and which the library would log.
fn parse_endpoint(text: &str) -> Option<String> {
    let uri: http::Uri = text.parse().ok()?;
    let (Some(scheme @ ("http" | "https")), Some(_)) = (uri.scheme_str(), uri.host()) else { return None };
    let (_, rest) = text.split_once("://")?;
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    Some(format!("{scheme}://{host}{path}"))
}

/// A list of headers. Their values are percent-encoded; one that HTTP cannot carry is left out.
fn parse_headers(text: &str) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for pair in text.split(',').filter(|pair| !pair.trim().is_empty()) {
        let (name, value) = pair.split_once('=')?;
        let name: HeaderName = name.trim().parse().ok()?;
        if let Ok(value) = HeaderValue::try_from(percent_decode_str(value.trim()).collect::<Vec<u8>>()) {
            headers.append(name, value);
        }
    }
    Some(headers)
}

/// One of the samplers that the library knows. Only a sampler that has a ratio reads it.
fn sampler(name: Variable, ratio: Variable) -> Parsed<Sampler> {
    let advice = "expected always_on, always_off or traceidratio, optionally with the prefix parentbased_";
    let is_by_parent = name.value.as_ref().is_some_and(|name| name.starts_with("parentbased_"));
    let mut sampler = name.parse(advice, |name| match name.strip_prefix("parentbased_").unwrap_or(name) {
        "always_on" => Some(Sampler::AlwaysOn),
        "always_off" => Some(Sampler::AlwaysOff),
        "traceidratio" => Some(Sampler::TraceIdRatioBased(1.0)),
        _ => None,
    })?;
    if let Some(Sampler::TraceIdRatioBased(share)) = &mut sampler {
        *share = ratio.number("expected a ratio from 0 to 1", 0.0..=1.0)?.unwrap_or(*share);
    }
    Ok(sampler.map(|sampler| if is_by_parent { Sampler::ParentBased(Box::new(sampler)) } else { sampler }))
}

/// Without any certificate the library would continue, and trust no collector. It would also drop some that are not
/// written as it expects.
fn read_certificates(path: &Path) -> io::Result<String> {
    let path = vaylix_settings::path(path.as_os_str()).map_err(io::Error::other)?;
    let found = vaylix_settings::pem::certificates(&fs::read(path)?);
    let found =
        found.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, format!("the file {error}")))?;
    Ok(found.iter().map(vaylix_settings::pem::Certificate::to_pem).collect())
}

/// The export of spans to a collector.
pub struct Telemetry {
    settings: Settings,
    version: &'static str,
    provider: SdkTracerProvider,
    connection: Arc<CollectorConnection>,
    /// The runtime of the connection to the collector.
    runtime: Runtime,
}

impl Telemetry {
    /// Begins to export spans of a server of this version. The collector need not be reachable.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(settings: Settings, version: &'static str) -> Result<Self, StartError> {
        let mut tls = ClientTlsConfig::new();
        tls = match settings.authorities.clone() {
            None => tls.with_enabled_roots(),
            Some(path) => {
                let pem = read_certificates(&path);
                let pem = pem.map_err(|source| StartError::Authorities { path, source })?;
                tls.ca_certificate(Certificate::from_pem(pem))
            }
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("telemetry")
            .enable_all()
            .build()
            .map_err(StartError::Runtime)?;
        let exporter = {
            let _here = runtime.enter();
            let mut exporter = SpanExporter::builder()
                .with_tonic()
                .with_endpoint(settings.endpoint.clone())
                .with_metadata(MetadataMap::from_headers(settings.headers.clone()))
                .with_tls_config(tls);
            if let Some(timeout) = settings.timeout {
                exporter = exporter.with_timeout(timeout);
            }
            exporter.build().map_err(StartError::Exporter)?
        };
        let resource = settings.resource(version, None);
        let connection = Arc::new(CollectorConnection {
            exporter: tokio::sync::Mutex::new(exporter),
            resource: Mutex::new(Some(resource.clone())),
            is_failing: AtomicBool::new(false),
            lost: AtomicU64::new(0),
        });
        let exporter = Exporter { connection: Arc::clone(&connection), runtime: runtime.handle().clone() };
        let spans = BatchSpanProcessor::builder(exporter).with_batch_config(settings.batches()).build();
        let mut provider = SdkTracerProvider::builder()
            .with_span_processor(spans)
            .with_id_generator(TraceIdGenerator::default())
            .with_resource(resource);
        if let Some(sampler) = settings.sampler.clone() {
            provider = provider.with_sampler(sampler);
        }
        let provider = provider.build();
        Ok(Self { settings, version, provider, connection, runtime })
    }

    /// The layer that receives the spans of this process.
    pub fn layer<S>(&self) -> impl Layer<S> + Send + Sync + 'static
    where
        S: Subscriber + for<'span> LookupSpan<'span> + Send + Sync,
    {
        tracing_opentelemetry::layer()
            .with_tracer(self.provider.tracer("vaylix"))
            .with_location(false)
            .with_threads(false)
            .with_target(false)
            .with_tracked_inactivity(false)
            .with_context_activation(false)
            .with_filter(filter_fn(is_for_collectors))
    }

    /// What the environment asks for and this release does not do, for the log.
    #[must_use]
    pub fn warning(&self) -> Option<&str> {
        self.settings.warning.as_deref()
    }

    /// From now on spans name the node that they are from.
    pub fn identify(&self, node: &str) {
        *self.connection.resource.lock() = Some(self.settings.resource(self.version, Some(node)));
    }

    /// Sends the remaining spans, if the collector accepts them within some seconds.
    pub fn stop(self) {
        if let Err(error) = self.provider.shutdown_with_timeout(STOP_TIME_MAX) {
            tracing::warn!(%error, "failed to send the last spans");
        }
        let lost = self.connection.lost.load(Ordering::Relaxed);
        if lost > 0 {
            tracing::warn!(lost, "the collector did not accept all spans");
        }
        self.runtime.shutdown_background();
    }
}

/// Whether spans go to collectors: those that are made for them, and the connection spans of the log.
fn is_for_collectors(metadata: &Metadata<'_>) -> bool {
    let target = metadata.target();
    let is_own = target.strip_prefix(TARGET).is_some_and(|rest| rest.starts_with('.'));
    metadata.is_span() && (is_own || target == "server.connection")
}

/// The connection to the collector, and its state.
struct CollectorConnection {
    exporter: tokio::sync::Mutex<SpanExporter>,
    /// The resource of the next spans, if it has changed.
    resource: Mutex<Option<Resource>>,
    is_failing: AtomicBool,
    /// Spans that the collector did not accept.
    lost: AtomicU64,
}

impl CollectorConnection {
    async fn send(&self, spans: Vec<SpanData>) {
        let count = spans.len() as u64;
        let mut exporter = self.exporter.lock().await;
        let resource = self.resource.lock().take();
        if let Some(resource) = resource {
            exporter.set_resource(&resource);
        }
        match exporter.export(spans).await {
            Ok(()) => {
                if self.is_failing.swap(false, Ordering::Relaxed) {
                    let lost = self.lost.load(Ordering::Relaxed);
                    tracing::info!(lost, "OTLP export recovered");
                }
            }
            Err(error) => {
                self.lost.fetch_add(count, Ordering::Relaxed);
                if !self.is_failing.swap(true, Ordering::Relaxed) {
                    tracing::warn!(%error, "OTLP export failed: dropping spans until it recovers");
                }
            }
        }
    }
}

/// Attributes that are numbers. The layer turns unsigned numbers into text.
const NUMBERS: [&str; 5] =
    ["http.response.status_code", "batch.commands", "log.index", "entries", "connection_id"];

/// Passes spans to the runtime of the connection.
struct Exporter {
    connection: Arc<CollectorConnection>,
    runtime: Handle,
}

impl fmt::Debug for Exporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Exporter").finish_non_exhaustive()
    }
}

impl opentelemetry_sdk::trace::SpanExporter for Exporter {
    async fn export(&self, mut batch: Vec<SpanData>) -> OTelSdkResult {
        for span in &mut batch {
            // The last value of an attribute replaces the earlier ones.
            let mut keys = HashSet::new();
            span.attributes.reverse();
            span.attributes.retain(|attribute| keys.insert(attribute.key.clone()));
            for attribute in &mut span.attributes {
                if NUMBERS.contains(&attribute.key.as_str())
                    && let Ok(number) = attribute.value.as_str().parse()
                {
                    attribute.value = Value::I64(number);
                }
            }
        }
        let connection = Arc::clone(&self.connection);
        let count = batch.len() as u64;
        if self.runtime.spawn(async move { connection.send(batch).await }).await.is_err() {
            // The runtime was stopped meanwhile.
            self.connection.lost.fetch_add(count, Ordering::Relaxed);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(given: &[(&str, &str)]) -> Result<Option<Settings>, SettingsError> {
        Settings::read(|name| {
            given.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
        })
    }

    const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:4317");

    #[test]
    fn without_an_endpoint_nothing_is_exported() {
        assert!(read(&[]).unwrap().is_none());
        assert!(
            read(&[("OTEL_EXPORTER_OTLP_ENDPOINT", " "), ("OTEL_SERVICE_NAME", "db")]).unwrap().is_none()
        );
        assert!(read(&[("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json")]).unwrap().is_none());
        assert!(read(&[ENDPOINT]).unwrap().is_some());
        assert!(read(&[("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", ENDPOINT.1)]).unwrap().is_some());
    }

    #[test]
    fn what_is_asked_for_and_not_done_is_said() {
        let warning = |name, value| read(&[ENDPOINT, (name, value)]).unwrap().unwrap().warning;
        assert_eq!(warning("OTEL_EXPORTER_OTLP_COMPRESSION", "none"), None);
        assert_eq!(warning("OTEL_EXPORTER_OTLP_COMPRESSION", ""), None);
        for name in ["OTEL_EXPORTER_OTLP_COMPRESSION", "OTEL_EXPORTER_OTLP_TRACES_COMPRESSION"] {
            let warning = warning(name, "gzip").unwrap();
            assert!(warning.starts_with(name) && warning.contains("gzip"), "{warning}");
        }
        for name in ["OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", "OTEL_EXPORTER_OTLP_TRACES_CLIENT_KEY"] {
            assert!(warning(name, "client.pem").unwrap().starts_with(name));
        }
    }

    #[test]
    fn words_have_any_letter_case() {
        let settings = read(&[
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "HTTP://127.0.0.1:4317"),
            ("OTEL_TRACES_EXPORTER", "OTLP"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "gRPC"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "None"),
            ("OTEL_TRACES_SAMPLER", "ParentBased_Always_Off"),
        ]);
        let settings = settings.unwrap().unwrap();
        assert_eq!((settings.endpoint.as_str(), settings.warning), (ENDPOINT.1, None));
        assert_eq!(format!("{:?}", settings.sampler), "Some(ParentBased(AlwaysOff))");
        assert!(read(&[ENDPOINT, ("OTEL_TRACES_EXPORTER", "NONE")]).unwrap().is_none());
    }

    #[test]
    fn the_export_can_be_turned_off() {
        assert!(read(&[ENDPOINT, ("OTEL_SDK_DISABLED", "True")]).unwrap().is_none());
        assert!(read(&[ENDPOINT, ("OTEL_TRACES_EXPORTER", "none")]).unwrap().is_none());
        assert!(read(&[ENDPOINT, ("OTEL_TRACES_EXPORTER", "otlp")]).unwrap().is_some());
        assert!(read(&[ENDPOINT, ("OTEL_SDK_DISABLED", "no")]).unwrap().is_some());
    }

    #[test]
    fn unsupported_settings_are_rejected() {
        for (variable, value) in [
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
            ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/json"),
            ("OTEL_TRACES_EXPORTER", "zipkin"),
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "127.0.0.1:4317"),
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "ftp://collector"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "10s"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "0"),
            ("OTEL_TRACES_SAMPLER", "sometimes"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "99999999999"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "0"),
            ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "all"),
            ("OTEL_BSP_SCHEDULE_DELAY", "0"),
        ] {
            let error = read(&[(variable, value), ENDPOINT]).unwrap_err().to_string();
            assert!(error.starts_with(&format!("{variable}={value:?}: ")), "{error}");
        }
        for headers in ["token", "to ken=x"] {
            let error = read(&[("OTEL_EXPORTER_OTLP_HEADERS", headers), ENDPOINT]).unwrap_err().to_string();
            assert!(error.starts_with("OTEL_EXPORTER_OTLP_HEADERS=") && !error.contains(headers), "{error}");
        }
        for ratio in ["", "1.5", "-0.1", "half"] {
            let given =
                [ENDPOINT, ("OTEL_TRACES_SAMPLER", "traceidratio"), ("OTEL_TRACES_SAMPLER_ARG", ratio)];
            assert_eq!(read(&given).is_err(), !ratio.is_empty(), "{ratio:?}");
        }
        let all = [
            ENDPOINT,
            ("OTEL_EXPORTER_OTLP_HEADERS", "a=1, b=2"),
            ("OTEL_TRACES_SAMPLER", "parentbased_traceidratio"),
            ("OTEL_TRACES_SAMPLER_ARG", "0.25"),
        ];
        assert!(read(&all).unwrap().is_some());
        let both = [
            ENDPOINT,
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
            ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "grpc"),
        ];
        assert!(read(&both).unwrap().is_some(), "what is said of traces counts");
    }

    #[test]
    fn what_is_checked_is_what_is_used() {
        let given = [
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", ""),
            ("OTEL_EXPORTER_OTLP_ENDPOINT", " \"http://127.0.0.1:4317\"\r"),
            ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", " "),
            ("OTEL_EXPORTER_OTLP_HEADERS", "api-key=a%20b, x=1"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "2000 "),
            ("OTEL_TRACES_SAMPLER", "parentbased_traceidratio "),
            ("OTEL_TRACES_SAMPLER_ARG", " 0.25"),
            ("OTEL_BSP_SCHEDULE_DELAY", "'30'"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "7\n"),
        ];
        let settings = read(&given).unwrap().unwrap();
        assert_eq!(settings.endpoint, ENDPOINT.1);
        assert_eq!(
            (&settings.headers["api-key"], &settings.headers["x"]),
            (&"a b".parse().unwrap(), &"1".parse().unwrap())
        );
        assert_eq!(
            (settings.timeout, settings.delay),
            (Some(Duration::from_secs(2)), Some(Duration::from_millis(30)))
        );
        assert_eq!(settings.queue_size, Some(7));
        let sampler = format!("{:?}", settings.sampler.as_ref().unwrap());
        assert_eq!(sampler, "ParentBased(TraceIdRatioBased(0.25))");
        assert!(!format!("{settings:?}").contains("a b"), "{settings:?}");
        let with_login = [("OTEL_EXPORTER_OTLP_ENDPOINT", "http://ops:mark@collector:4317/x@y")];
        assert_eq!(read(&with_login).unwrap().unwrap().endpoint, "http://collector:4317/x@y");
        let login = [("OTEL_EXPORTER_OTLP_ENDPOINT", "ops:mark@collector:4317")];
        assert!(!format!("{:?}", read(&login).unwrap_err()).contains("mark"));
    }

    #[test]
    fn a_resource_names_the_service_and_its_node() {
        let settings = read(&[ENDPOINT, ("OTEL_SERVICE_NAME", "db")]).unwrap().unwrap();
        let nothing = Resource::builder_empty().build();
        let custom = [(SERVICE_NAME, "not this"), (SERVICE_VERSION, "mine"), ("region", "north")];
        let custom = custom.map(|(name, value)| KeyValue::new(name, value));
        let custom = Resource::builder_empty().with_attributes(custom).build();
        for (given, version, region) in [(nothing, "1.2.3", None), (custom, "mine", Some("north"))] {
            let resource = settings.complete(&given, "1.2.3", Some("n1"));
            let attribute = |name: &'static str| resource.get(&name.into()).map(|value| value.to_string());
            assert_eq!(attribute(SERVICE_NAME).as_deref(), Some("db"));
            assert_eq!(attribute(SERVICE_VERSION).as_deref(), Some(version));
            assert_eq!(attribute(INSTANCE_ID).as_deref(), Some("n1"));
            assert_eq!(attribute("region").as_deref(), region);
        }
        // Whatever the environment of the test says.
        let detected = settings.resource("1.2.3", None);
        assert_eq!(detected.get(&"telemetry.sdk.language".into()), Some("rust".into()));
    }
}
