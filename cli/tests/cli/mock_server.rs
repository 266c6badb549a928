//! A mock server: a function decides how it responds to each command.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread::JoinHandle;

use bytes::BytesMut;
use vaylix_proto::frame::{Compression, FRAME_LEN_MAX, FrameDecoder, FrameEncoder};
use vaylix_proto::request::Request;
use vaylix_proto::response::encode_reply;
use vaylix_proto::{Command, ErrorReply, Reply};

/// A server hello of release 0.9: version 2, all capabilities but zstd, no compression, frames up to 8 MiB.
const OLD_HELLO: &str = "f102000000000000001e0000800000018f0f6f758d70c9b2de2b9f1cb3c99900000000";

/// A server hello that also accepts linearizable reads.
const HELLO: &str = "f102000000000001001e0000800000018f0f6f758d70c9b2de2b9f1cb3c99900000000";

/// The response to a command.
pub(crate) enum Action {
    Answer(Result<Reply, ErrorReply>),
    HangUp,
}

/// A mock server that serves one connection.
pub(crate) struct MockServer {
    port: u16,
    thread: JoinHandle<Vec<Command>>,
}

impl MockServer {
    pub(crate) fn start(mut respond: impl FnMut(&Command) -> Action + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let thread = std::thread::spawn(move || serve(listener.accept().unwrap().0, HELLO, &mut respond));
        Self { port, thread }
    }

    /// Starts a server of release 0.9 that serves connections one after the other until the test ends; returns its port.
    pub(crate) fn serving(mut respond: impl FnMut(&Command) -> Action + Send + 'static) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                serve(stream.unwrap(), OLD_HELLO, &mut respond);
            }
        });
        port
    }

    pub(crate) fn port(&self) -> String {
        self.port.to_string()
    }

    /// The commands it received. Waits until the client has disconnected.
    pub(crate) fn commands(self) -> Vec<Command> {
        self.thread.join().unwrap()
    }
}

fn serve(mut stream: TcpStream, hello: &str, respond: &mut dyn FnMut(&Command) -> Action) -> Vec<Command> {
    let mut decoder = FrameDecoder::new(FRAME_LEN_MAX);
    let mut encoder = FrameEncoder::new(Compression::None, usize::MAX, FRAME_LEN_MAX);
    let mut input = BytesMut::new();
    let mut output = BytesMut::new();
    let mut commands = Vec::new();
    let mut has_handshaken = false;
    loop {
        while let Some(body) = decoder.decode(&mut input).unwrap() {
            output.clear();
            if has_handshaken {
                let request = Request::decode(body).unwrap();
                let command = request.command().unwrap();
                let action = respond(&command);
                commands.push(command);
                match action {
                    Action::HangUp => return commands,
                    Action::Answer(answer) => {
                        encoder.encode(&mut output, |out| encode_reply(request.id, &answer, out)).unwrap();
                    }
                }
            } else {
                has_handshaken = true;
                encoder
                    .encode(&mut output, |out| {
                        out.extend_from_slice(&unhex(hello));
                        Ok(())
                    })
                    .unwrap();
            }
            stream.write_all(&output).unwrap();
        }
        let mut chunk = [0; 4096];
        match stream.read(&mut chunk) {
            Ok(read @ 1..) => input.extend_from_slice(&chunk[..read]),
            // However the client ends the connection, it has sent everything.
            Ok(_) | Err(_) => return commands,
        }
    }
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}
