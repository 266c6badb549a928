//! A small blocking HTTP/1.1 client for tests that need raw bytes.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;

use crate::process::TIMEOUT;

/// A response.
#[derive(Clone, Debug)]
pub struct Response {
    /// The status.
    pub status: u16,
    /// The header fields, names in lower case.
    pub headers: BTreeMap<String, String>,
    /// The body.
    pub body: Vec<u8>,
}

impl Response {
    /// The body as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// A header field; empty when there is none of this name.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

/// Sends a GET request.
///
/// # Errors
/// When there is no complete response.
pub fn get(server: SocketAddr, path: &str) -> Result<Response> {
    request(server, "GET", path, &[], b"")
}

/// Sends a request on a new connection, and reads the response.
///
/// # Errors
/// When there is no complete response.
pub fn request(
    server: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Result<Response> {
    let mut stream = connect(server)?;
    let mut head = format!("{method} {path} HTTP/1.1\r\nhost: {server}\r\nconnection: close\r\n");
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    if !body.is_empty() {
        head.push_str(&format!("content-length: {}\r\n", body.len()));
    }
    head.push_str("\r\n");
    stream.write_all(head.as_bytes())?;
    // A server that rejects a request early may not read all of a large body.
    let sent = stream.write_all(body);
    let answer = read(&mut stream);
    if answer.is_err() {
        sent.context("the body was not accepted")?;
    }
    parse(&answer?, method)
}

/// Sends a request with this `authorization` header, or with none. Returns the status and the JSON of the answer.
///
/// # Errors
/// When there is no complete response, or its body is not JSON.
pub fn exchange_json(
    server: SocketAddr,
    method: &str,
    path: &str,
    authorization: Option<&str>,
    body: &str,
) -> Result<(u16, Value)> {
    let header = authorization.map(|value| ("authorization", value));
    let response = request(server, method, path, header.as_slice(), body.as_bytes())?;
    let answer = serde_json::from_slice(&response.body);
    Ok((response.status, answer.with_context(|| format!("{method} {path}: {}", response.text()))?))
}

/// A stream of Server-Sent Events, read as a browser does.
#[derive(Debug)]
pub struct Events {
    lines: std::io::Lines<std::io::BufReader<TcpStream>>,
    /// The response without its body.
    pub head: Response,
    last_id: String,
}

impl Events {
    /// Opens the stream at a path. For a response with another status than 200, `head` has the body.
    ///
    /// # Errors
    /// When there is no complete header.
    pub fn open(server: SocketAddr, path: &str, headers: &[(&str, &str)]) -> Result<Self> {
        use std::io::BufRead as _;
        let mut stream = connect(server)?;
        // HTTP/1.0, so that the body is not chunked.
        let mut head = format!("GET {path} HTTP/1.0\r\nhost: {server}\r\n");
        for (name, value) in headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head.push_str("\r\n");
        stream.write_all(head.as_bytes())?;
        let mut reader = std::io::BufReader::new(stream);
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            ensure!(reader.read_until(b'\n', &mut head)? > 0, "no end of the head");
        }
        let mut head = parse(&head, "HEAD")?;
        if head.status != 200 {
            reader.read_to_end(&mut head.body)?;
        }
        Ok(Self { lines: reader.lines(), head, last_id: String::new() })
    }

    /// The id of the last event that had one, which a browser sends when it reconnects.
    #[must_use]
    pub fn last_id(&self) -> &str {
        &self.last_id
    }

    /// The next event, its name and its data; `None` at the end of the stream.
    ///
    /// # Errors
    /// When there is no event in time.
    pub fn next_event(&mut self) -> Result<Option<(String, String)>> {
        let (mut name, mut data) = (String::new(), String::new());
        for line in self.lines.by_ref() {
            let line = line.context("no event in time")?;
            if line.is_empty() && !name.is_empty() {
                return Ok(Some((name, data)));
            }
            if let Some(found) = line.strip_prefix("event: ") {
                found.clone_into(&mut name);
            } else if let Some(found) = line.strip_prefix("data: ") {
                data.push_str(found);
            } else if let Some(found) = line.strip_prefix("id: ") {
                found.clone_into(&mut self.last_id);
            }
        }
        Ok(None)
    }

    /// The data of the next event of this name.
    ///
    /// # Errors
    /// When the stream ends, or there is no such event in time.
    pub fn await_event(&mut self, wanted: &str) -> Result<String> {
        loop {
            let (name, data) =
                self.next_event()?.with_context(|| format!("the stream ended before {wanted}"))?;
            if name == wanted {
                return Ok(data);
            }
        }
    }
}

/// Connects, with timeouts for reads and writes.
///
/// # Errors
/// When the server cannot be reached.
pub fn connect(server: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&server, TIMEOUT).context("cannot connect")?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Reads until the response is complete or the other side closes; a reset after the response is no error.
fn read(stream: &mut TcpStream) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut part = vec![0; 64 * 1024];
    loop {
        match stream.read(&mut part) {
            Ok(0) => return Ok(bytes),
            Ok(read) => bytes.extend_from_slice(&part[..read]),
            Err(error) if bytes.is_empty() => return Err(error).context("no answer"),
            Err(_reset) => return Ok(bytes),
        }
        // Not every server closes the connection after `connection: close`.
        if response_len(&bytes).is_some_and(|length| bytes.len() >= length) {
            return Ok(bytes);
        }
    }
}

/// The length of a response with a `content-length`, header included.
fn response_len(bytes: &[u8]) -> Option<usize> {
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&bytes[..end]).ok()?;
    let length = head.split("\r\n").filter_map(|line| line.split_once(':')).find_map(|(name, value)| {
        name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>().ok())?
    })?;
    Some(end + 4 + length)
}

/// Parses a response.
///
/// # Errors
/// When it is malformed.
pub fn parse(bytes: &[u8], method: &str) -> Result<Response> {
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n").context("no end of the head")?;
    let head = std::str::from_utf8(&bytes[..end]).context("the head is no text")?;
    let mut lines = head.split("\r\n");
    let status = lines.next().and_then(|line| line.split(' ').nth(1)).context("no status")?;
    let headers: BTreeMap<String, String> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
        .collect();
    let rest = &bytes[end + 4..];
    let body = match (headers.get("transfer-encoding"), headers.get("content-length")) {
        (Some(coding), _) if coding == "chunked" => decode_chunks(rest)?,
        (_, Some(length)) if method != "HEAD" => {
            let length: usize = length.parse()?;
            ensure!(rest.len() >= length, "the body ends after {} of {length} bytes", rest.len());
            rest[..length].to_vec()
        }
        _ => rest.to_vec(),
    };
    Ok(Response { status: status.parse()?, headers, body })
}

fn decode_chunks(mut rest: &[u8]) -> Result<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let end =
            rest.windows(2).position(|window| window == b"\r\n").context("no end of a chunk's length")?;
        let length = usize::from_str_radix(std::str::from_utf8(&rest[..end])?, 16)?;
        rest = &rest[end + 2..];
        if length == 0 {
            return Ok(body);
        }
        ensure!(rest.len() >= length + 2, "a chunk is incomplete");
        body.extend_from_slice(&rest[..length]);
        rest = &rest[length + 2..];
    }
}

/// The value of an `authorization` header with a user name and a password.
#[must_use]
pub fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_passwords_are_base64() {
        assert_eq!(basic("a", ""), "Basic YTo=");
        assert_eq!(basic("a", "b"), "Basic YTpi");
        assert_eq!(basic("vaylix", "vaylix"), "Basic dmF5bGl4OnZheWxpeA==");
    }

    #[test]
    fn chunks_are_joined() {
        let answer = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n1\r\nd\r\n0\r\n\r\n";
        let response = parse(answer, "GET").unwrap();
        assert_eq!((response.status, response.text().as_str()), (200, "abcd"));
    }
}
