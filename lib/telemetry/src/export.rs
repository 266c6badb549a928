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

use opentelemetry::trace::TracerProvider as _;
use opentelemetry::{KeyValue, Value};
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

/// The SDK allocates the memory for a whole queue at its start.
const SPANS_MAX: usize = 1_000_000;
/// The defaults of the OpenTelemetry specification.
const QUEUED_SPANS_DEFAULT: usize = 2048;
const BATCH_SPANS_DEFAULT: usize = 512;
const BATCH_DELAY_MS_DEFAULT: u64 = 5000;

const SERVICE_NAME: &str = "service.name";
const SERVICE_VERSION: &str = "service.version";
const INSTANCE_ID: &str = "service.instance.id";

/// The variables that the SDK does not read or does not check, or whose value it would repeat in an error.
///
/// The SDK reads the headers and the timeout itself.
#[derive(Debug)]
pub struct Settings {
    /// Without a login.
    endpoint: String,
    service_name: Option<String>,
    sampler: Sampler,
    batches: Batches,
    /// The authorities that certify the collector, instead of those of the system.
    authorities: Option<PathBuf>,
    /// What the environment asks for and this release does not do.
    warning: Option<String>,
}

/// How spans wait for their export.
#[derive(Debug)]
struct Batches {
    queued_spans_max: usize,
    spans_max: usize,
    delay: Duration,
}

impl Batches {
    fn read(variable: impl Fn(&str) -> Variable) -> Result<Self, SettingsError> {
        let spans = |name| variable(name).number(&(1..=SPANS_MAX), "expected a number from 1 to 1000000");
        let queued_spans_max = spans("OTEL_BSP_MAX_QUEUE_SIZE")?.unwrap_or(QUEUED_SPANS_DEFAULT);
        let spans_max = spans("OTEL_BSP_MAX_EXPORT_BATCH_SIZE")?.unwrap_or(BATCH_SPANS_DEFAULT);
        // Without a delay, the SDK's thread would never sleep.
        let delay_ms =
            variable("OTEL_BSP_SCHEDULE_DELAY").number(&(1..=u64::MAX), "expected at least 1 millisecond")?;
        Ok(Self {
            queued_spans_max,
            spans_max: spans_max.min(queued_spans_max),
            delay: Duration::from_millis(delay_ms.unwrap_or(BATCH_DELAY_MS_DEFAULT)),
        })
    }

    fn config(&self) -> BatchConfig {
        BatchConfigBuilder::default()
            .with_max_queue_size(self.queued_spans_max)
            .with_max_export_batch_size(self.spans_max)
            .with_scheduled_delay(self.delay)
            .build()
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
    #[error("invalid OpenTelemetry settings: {0}")]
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

impl Settings {
    /// The settings from the environment; none without an endpoint, or where it turns traces off. An empty variable
    /// counts as not set.
    ///
    /// # Errors
    /// [`SettingsError`] for an unsupported protocol, exporter or sampler, and for an invalid endpoint or number. The
    /// SDK would continue without a message, and send either no spans or all of them.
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
        let endpoint = otlp("ENDPOINT");
        let exporter = single("OTEL_TRACES_EXPORTER");
        if endpoint.value.is_none() || single("OTEL_SDK_DISABLED").is("true") || exporter.is("none") {
            return Ok(None);
        }
        exporter.allow_only("otlp", "expected otlp or none")?;
        otlp("PROTOCOL")
            .allow_only("grpc", "only grpc is supported; collectors listen for it on port 4317")?;
        let Some(address) = endpoint.value.as_deref().and_then(parse_endpoint) else {
            return Err(endpoint.refusal("expected http://HOST:PORT or https://HOST:PORT"));
        };

        let warnings: Vec<_> = ["COMPRESSION", "CLIENT_CERTIFICATE", "CLIENT_KEY"]
            .map(otlp)
            .into_iter()
            .filter(|variable| variable.value.is_some() && !variable.is("none"))
            .map(|variable| format!("{} is ignored, because it is not supported", variable.name))
            .collect();
        Ok(Some(Self {
            endpoint: address,
            service_name: read("OTEL_SERVICE_NAME"),
            sampler: sampler(single("OTEL_TRACES_SAMPLER"), single("OTEL_TRACES_SAMPLER_ARG"))?,
            batches: Batches::read(single)?,
            authorities: otlp("CERTIFICATE").value.map(PathBuf::from),
            warning: (!warnings.is_empty()).then(|| warnings.join("; ")),
        }))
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

/// An environment variable, and its value if it is set.
struct Variable {
    name: String,
    value: Option<String>,
}

impl Variable {
    /// OpenTelemetry takes words in any letter case.
    fn is(&self, word: &str) -> bool {
        self.value.as_ref().is_some_and(|value| value.eq_ignore_ascii_case(word))
    }

    fn allow_only(self, word: &str, advice: &'static str) -> Result<(), SettingsError> {
        if self.value.is_none() || self.is(word) { Ok(()) } else { Err(self.refusal(advice)) }
    }

    fn number<N: FromStr + PartialOrd>(
        self,
        range: &RangeInclusive<N>,
        advice: &'static str,
    ) -> Result<Option<N>, SettingsError> {
        let Some(text) = &self.value else { return Ok(None) };
        match text.parse() {
            Ok(number) if range.contains(&number) => Ok(Some(number)),
            Ok(_) | Err(_) => Err(self.refusal(advice)),
        }
    }

    fn refusal(self, advice: &'static str) -> SettingsError {
        SettingsError { variable: self.name, value: shown(&self.value.unwrap_or_default()), advice }
    }
}

fn sampler(name: Variable, ratio: Variable) -> Result<Sampler, SettingsError> {
    let word = name.value.as_deref().unwrap_or("parentbased_always_on").to_ascii_lowercase();
    let of_root_spans = word.strip_prefix("parentbased_");
    let sampler = match of_root_spans.unwrap_or(&word) {
        "always_on" => Sampler::AlwaysOn,
        "always_off" => Sampler::AlwaysOff,
        "traceidratio" => {
            let ratio = ratio.number(&(0.0..=1.0), "expected a ratio from 0 to 1")?;
            Sampler::TraceIdRatioBased(ratio.unwrap_or(1.0))
        }
        _ => {
            let advice =
                "expected always_on, always_off or traceidratio, optionally with the prefix parentbased_";
            return Err(name.refusal(advice));
        }
    };
    Ok(if of_root_spans.is_some() { Sampler::ParentBased(Box::new(sampler)) } else { sampler })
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
            let exporter = SpanExporter::builder().with_tonic().with_endpoint(settings.endpoint.clone());
            exporter.with_tls_config(tls).build().map_err(StartError::Exporter)?
        };
        let resource = settings.resource(version, None);
        let connection = Arc::new(CollectorConnection {
            exporter: tokio::sync::Mutex::new(exporter),
            resource: Mutex::new(Some(resource.clone())),
            is_failing: AtomicBool::new(false),
            lost: AtomicU64::new(0),
        });
        let exporter = Exporter { connection: Arc::clone(&connection), runtime: runtime.handle().clone() };
        let processor = BatchSpanProcessor::builder(exporter).with_batch_config(settings.batches.config());
        let provider = SdkTracerProvider::builder()
            .with_span_processor(processor.build())
            .with_sampler(settings.sampler.clone())
            .with_id_generator(TraceIdGenerator::default())
            .with_resource(resource)
            .build();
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
            assert!(warning.starts_with(name), "{warning}");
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
        ]);
        let settings = settings.unwrap().unwrap();
        assert_eq!((settings.endpoint.as_str(), settings.warning), (ENDPOINT.1, None));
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
        ] {
            let error = read(&[(variable, value), ENDPOINT]).unwrap_err().to_string();
            assert!(error.starts_with(&format!("{variable}={value:?}: ")), "{error}");
        }
        let both = [
            ENDPOINT,
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
            ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "grpc"),
        ];
        assert!(read(&both).unwrap().is_some(), "what is said of traces counts");
    }

    #[test]
    fn the_sampler_and_the_numbers_are_cleaned() {
        let given = [
            ENDPOINT,
            ("OTEL_TRACES_SAMPLER", "'ParentBased_TraceIdRatio'"),
            ("OTEL_TRACES_SAMPLER_ARG", " 0.25"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "7\r"),
        ];
        let Settings { sampler, batches, .. } = read(&given).unwrap().unwrap();
        assert_eq!(format!("{sampler:?}"), "ParentBased(TraceIdRatioBased(0.25))");
        assert_eq!((batches.queued_spans_max, batches.spans_max), (7, 7));

        for ratio in ["1%", "0,01", "10", "NaN"] {
            let given =
                [ENDPOINT, ("OTEL_TRACES_SAMPLER", "traceidratio"), ("OTEL_TRACES_SAMPLER_ARG", ratio)];
            assert!(read(&given).is_err(), "{ratio}");
        }
    }

    #[test]
    fn the_endpoint_is_cleaned_and_loses_its_login() {
        let given = [
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", ""),
            ("OTEL_EXPORTER_OTLP_ENDPOINT", " \"http://127.0.0.1:4317\"\r"),
        ];
        assert_eq!(read(&given).unwrap().unwrap().endpoint, ENDPOINT.1);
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
