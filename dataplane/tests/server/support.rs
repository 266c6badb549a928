//! A server on a free port and a client that speaks frames.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use vaylix_client::protocol as client;
use vaylix_consensus::{Config, Node};
use vaylix_dataplane::server::{Listener, Settings, ShutdownSummary};
use vaylix_proto::frame::{Compression, FRAME_LEN_MAX, FrameDecoder, FrameEncoder};
use vaylix_proto::hello::{ClientHello, ServerHello};
use vaylix_proto::request::{Metadata, Request, RequestId};
use vaylix_proto::response::Response;
use vaylix_proto::text::{Line, parse_line};
use vaylix_proto::{Command, ErrorReply, Reply};
use vaylix_services::{Administrator, Authentication, Gateway, Limits, Metric, Rate, ServerInfo, Services};

pub(crate) const PASSWORD: &str = "correct horse 1";

/// No test waits longer than this for anything.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// What a test changes of the defaults.
pub(crate) struct Options {
    pub(crate) settings: Settings,
    pub(crate) limits: Limits,
    pub(crate) login: bool,
    /// 0: none, so that tests do not depend on the machine.
    pub(crate) memory_limit_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        let rate = Rate { per_second: 10_000_000, burst: 10_000_000 };
        let limits = Limits { request_rate: rate, ..Limits::default() };
        Self { settings: patient(), limits, login: false, memory_limit_bytes: 0 }
    }
}

/// The default settings, with time-outs that no client reaches because the machine is busy.
pub(crate) fn patient() -> Settings {
    Settings { hello_timeout: PATIENCE, shutdown_grace: PATIENCE, ..Settings::default() }
}

pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    pub(crate) services: Arc<Services>,
    pub(crate) gateway: Gateway,
    pub(crate) node: Node,
    stop: Option<oneshot::Sender<()>>,
    serving: Option<JoinHandle<ShutdownSummary>>,
    dir: Option<tempfile::TempDir>,
}

/// A node must not outlive its files, so the files of a failed test stay.
impl Drop for Server {
    fn drop(&mut self) {
        if let Some(dir) = self.dir.take() {
            let _ = dir.keep();
        }
    }
}

impl Server {
    /// A server without authentication.
    pub(crate) async fn start_without_login() -> Self {
        Self::start(Options::default()).await
    }

    pub(crate) async fn start(options: Options) -> Self {
        allow_many_files();
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(Config::new(dir.path())).await.unwrap();
        let authentication = if options.login {
            let administrator =
                Administrator { user: "root".into(), password: PASSWORD.into(), explicit: true };
            Authentication::Required { administrator, accepts_well_known: true }
        } else {
            Authentication::Disabled
        };
        let server_info =
            ServerInfo { frame_len_max: FRAME_LEN_MAX as usize, ..ServerInfo::example(dir.path()) };
        let backups =
            vaylix_engine::BackupDir::open_or_create(&server_info.backup_dir, node.data_dir()).unwrap();
        let settings = vaylix_services::Settings {
            authentication,
            lockout: vaylix_services::Lockout::default(),
            limits: options.limits,
            backups,
            audit: vaylix_services::audit::Settings::new(dir.path().join("audit.log")),
            report: server_info,
            memory_limit_bytes: Some(options.memory_limit_bytes),
        };
        let services = Services::open(node.clone(), settings).await.unwrap();
        let gateway = services.gateway.clone();
        let any = "127.0.0.1:0".parse().unwrap();
        let listener = Listener::bind(any, gateway.clone(), options.settings).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel();
        let serving = tokio::spawn(listener.serve(async {
            // A dropped server stops, too.
            let _ = stopped.await;
        }));
        Self { address, services, gateway, node, stop: Some(stop), serving: Some(serving), dir: Some(dir) }
    }

    /// Asks the server to stop, without waiting.
    pub(crate) fn stop(&mut self) {
        self.stop.take().unwrap().send(()).unwrap();
    }

    /// Waits until the server has stopped.
    pub(crate) async fn wait_until_stopped(&mut self) -> ShutdownSummary {
        soon(self.serving.take().unwrap()).await.unwrap()
    }

    /// Stops everything that is still running.
    pub(crate) async fn close(mut self) {
        if self.stop.is_some() {
            self.stop();
            assert_eq!(self.wait_until_stopped().await, ShutdownSummary { aborted: 0 });
        }
        soon(self.node.clone().shutdown()).await.unwrap();
        drop(self.dir.take());
    }

    pub(crate) fn metric(&self, metric: Metric) -> u64 {
        self.gateway.counters().get(metric)
    }

    /// Waits until a metric has a value.
    pub(crate) async fn wait_for_metric(&self, metric: Metric, value: u64) {
        soon(async {
            while self.metric(metric) != value {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        })
        .await;
    }

    pub(crate) async fn connect(&self) -> Client {
        Client::connect(self.address).await
    }

    pub(crate) async fn login(&self) -> Client {
        let mut client = self.connect().await;
        assert_eq!(client.call_line(&format!("auth root {}", quoted(PASSWORD))).await, Ok(Reply::Ok));
        client
    }

    /// Checks that a new client is served.
    pub(crate) async fn assert_serves_clients(&self) {
        assert_eq!(self.connect().await.call_line("ping").await, Ok(value("PONG")));
    }
}

/// Both ends of all connections are in this process, as are the servers of all tests.
fn allow_many_files() {
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let raised = rustix::process::Rlimit { current: files.maximum, ..files };
    rustix::process::setrlimit(rustix::process::Resource::Nofile, raised).unwrap();
}

/// What the client library needs for a connection to this server.
pub(crate) fn client_config(server: &Server) -> client::Config {
    let port = server.address.port();
    client::Config { port, connect_timeout: PATIENCE, ..client::Config::default() }
}

pub(crate) fn quoted(text: &str) -> String {
    format!("\"{text}\"")
}

/// The result of `work`, which must come within the time limit of a test.
pub(crate) async fn soon<F: Future>(work: F) -> F::Output {
    tokio::time::timeout(PATIENCE, work).await.expect("took too long")
}

pub(crate) fn command(line: &str) -> Command {
    match parse_line(line) {
        Ok(Line::Command(command)) => command,
        other => panic!("{line:?} is no command: {other:?}"),
    }
}

pub(crate) fn value(text: &'static str) -> Reply {
    Reply::Value(Bytes::from_static(text.as_bytes()))
}

/// The code of a refusal.
pub(crate) fn code(answer: &Result<Reply, ErrorReply>) -> &str {
    match answer {
        Ok(reply) => panic!("a refusal was expected, not {reply:?}"),
        Err(refusal) => &refusal.code,
    }
}

/// A hello that asks for no compression.
pub(crate) fn plain_hello() -> ClientHello {
    ClientHello { desired_compression: Compression::None, ..ClientHello::new("test", "1.0") }
}

pub(crate) fn frame(body: &[u8]) -> BytesMut {
    let mut out = BytesMut::new();
    let append = |out: &mut BytesMut| {
        out.extend_from_slice(body);
        Ok(())
    };
    FrameEncoder::new(Compression::None, 0, FRAME_LEN_MAX).encode(&mut out, append).unwrap();
    out
}

pub(crate) fn hello_frame(hello: &ClientHello) -> BytesMut {
    let mut body = BytesMut::new();
    hello.encode(&mut body).unwrap();
    frame(&body)
}

pub(crate) fn request_frame(id: RequestId, metadata: &Metadata, command: &Command) -> BytesMut {
    let mut body = BytesMut::new();
    Request::encode(id, metadata, command, &mut body).unwrap();
    frame(&body)
}

pub(crate) fn id(number: u128) -> RequestId {
    number.to_be_bytes()
}

pub(crate) struct Client {
    pub(crate) stream: TcpStream,
    input: BytesMut,
    decoder: FrameDecoder,
    sent: u128,
    in_transaction: bool,
}

impl Client {
    /// A connection on which nothing was sent.
    pub(crate) async fn silent(address: SocketAddr) -> Self {
        let stream = soon(TcpStream::connect(address)).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let decoder = FrameDecoder::new(FRAME_LEN_MAX);
        Self { stream, input: BytesMut::new(), decoder, sent: 0, in_transaction: false }
    }

    pub(crate) async fn connect(address: SocketAddr) -> Self {
        let (client, hello) = Self::handshake(address, &plain_hello()).await;
        assert!(hello.agreement().is_some(), "{hello:?}");
        client
    }

    pub(crate) async fn handshake(address: SocketAddr, hello: &ClientHello) -> (Self, ServerHello) {
        let mut client = Self::silent(address).await;
        client.send(&hello_frame(hello)).await;
        let answer = client.hello().await;
        (client, answer)
    }

    /// A connection with this limit on frames.
    pub(crate) async fn with_max_frame_len(address: SocketAddr, max_frame_len: u32) -> Self {
        let (client, hello) = Self::handshake(address, &ClientHello { max_frame_len, ..plain_hello() }).await;
        assert_eq!(hello.agreement().unwrap().max_frame_len, max_frame_len);
        client
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) {
        soon(self.stream.write_all(bytes)).await.unwrap();
    }

    /// Closes the sending side.
    pub(crate) async fn close_write(&mut self) {
        soon(self.stream.shutdown()).await.unwrap();
    }

    pub(crate) async fn hello(&mut self) -> ServerHello {
        ServerHello::decode(&self.body().await.expect("a hello")).unwrap()
    }

    /// The next frame's body; none when the server has closed.
    pub(crate) async fn body(&mut self) -> Option<Bytes> {
        loop {
            if let Some(body) = self.decoder.decode(&mut self.input).unwrap() {
                return Some(body);
            }
            self.input.reserve(64 * 1024);
            match soon(self.stream.read_buf(&mut self.input)).await {
                Ok(0) | Err(_) => {
                    assert!(self.input.is_empty(), "closed inside a frame");
                    return None;
                }
                Ok(_) => {}
            }
        }
    }

    pub(crate) async fn response(&mut self) -> Response {
        Response::decode(self.body().await.expect("the server has closed")).unwrap()
    }

    /// Checks that the server closes without another byte.
    pub(crate) async fn expect_close(&mut self) {
        assert_eq!(self.body().await, None);
    }

    /// Sends a request without waiting for its answer.
    pub(crate) async fn send_command(&mut self, command: &Command) -> RequestId {
        self.send_command_with(&Metadata::default(), command).await
    }

    pub(crate) async fn send_command_with(&mut self, metadata: &Metadata, command: &Command) -> RequestId {
        self.sent += 1;
        let id = id(self.sent);
        self.send(&request_frame(id, metadata, command)).await;
        id
    }

    pub(crate) async fn call(&mut self, command: &Command) -> Result<Reply, ErrorReply> {
        self.call_with(&Metadata::default(), command).await
    }

    pub(crate) async fn call_with(
        &mut self,
        metadata: &Metadata,
        command: &Command,
    ) -> Result<Reply, ErrorReply> {
        let id = self.send_command_with(metadata, command).await;
        let response = self.response().await;
        assert_eq!(response.id, id);
        let answer = response.reply(command.reply_shape(self.in_transaction)).unwrap();
        self.in_transaction = match (command, &answer) {
            (Command::Multi, Ok(_)) => true,
            (Command::Exec | Command::Discard, _) => false,
            (_, Err(refusal)) if refusal.code == "SRV-034" => false,
            _ => self.in_transaction,
        };
        answer
    }

    /// Sends the command in a line of text, and returns its answer.
    pub(crate) async fn call_line(&mut self, line: &str) -> Result<Reply, ErrorReply> {
        self.call(&command(line)).await
    }
}
