//! Mends the `:authority` of clients that put something else than a host there.
//!
//! etcd's Go client 3.5.0, which programs such as CoreDNS have built in, sends `#initially=[…]`. gRPC's C core
//! sends all addresses of its target. The library for HTTP/2 refuses both, so the value is overwritten with `X`
//! before the library reads it. The bytes on the wire keep their number. The decoded value gets no longer, so
//! HPACK's table here keeps all that the client's has. In Huffman code that is certain only for Go's comment.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_LEN: usize = 9;
const HEADERS: u8 = 1;
const PADDED_OR_PRIORITY: u8 = 0x28;

/// In HPACK's static table, `:authority` is the first name, and the pseudo-headers of requests end at the
/// seventh.
const AUTHORITY: u8 = 1;
const LAST_PSEUDO_HEADER: u8 = 7;
const AUTHORITY_NAME: &[u8] = b":authority";

/// The first byte of a value in Huffman code that begins with `#`, and the code of `X`.
const HUFFMAN_COMMENT: u8 = 0xff;
const HUFFMAN_X: u8 = 0xfc;

#[derive(Clone, Copy)]
enum Code {
    Plain,
    Huffman,
}

/// A stream whose requests are mended while they are read.
pub(crate) struct MendedAuthority<S> {
    stream: S,
    next: Next,
    /// The bytes that the present frame still has.
    left: usize,
}

/// What the next byte is.
#[derive(Clone, Copy)]
enum Next {
    /// All that follows stays as it is.
    Untouched,
    Preface(usize),
    FrameHead([u8; FRAME_HEAD_LEN], usize),
    Field,
    /// A further byte of the number in a field without a value.
    Number,
    /// The length of a name that is spelled out.
    NameLen,
    /// A byte of that name, and whether the bytes so far are those of `:authority`.
    Name {
        at: usize,
        len: usize,
        is_authority: bool,
    },
    ValueLen {
        is_authority: bool,
    },
    /// The second and third byte of the length of an authority in this code, and the length so far.
    AuthorityLen(usize, Code, u8),
    /// The first byte of an authority of this length.
    Authority(usize, Code),
    /// One of so many bytes of a value, and what replaces them.
    Value(usize, Option<u8>),
    RestOfFrame,
}

impl<S> MendedAuthority<S> {
    pub(crate) fn new(stream: S, is_on: bool) -> Self {
        Self { stream, next: if is_on { Next::Preface(0) } else { Next::Untouched }, left: 0 }
    }

    fn mend(&mut self, bytes: &mut [u8]) {
        let mut at = 0;
        while at < bytes.len() {
            let taken = match self.next {
                Next::Untouched => return,
                Next::RestOfFrame => self.left.min(bytes.len() - at),
                _ => 1,
            };
            let was_in_frame = self.left > 0;
            self.next = self.take(&mut bytes[at]);
            at += taken;
            self.left -= if was_in_frame { taken } else { 0 };
            if self.left == 0
                && !matches!(self.next, Next::Untouched | Next::Preface(_) | Next::FrameHead(..))
            {
                self.next = Next::FrameHead([0; FRAME_HEAD_LEN], 0);
            }
        }
    }

    /// Takes a byte, and returns what follows it. A form that neither client writes leaves the frame as it is.
    fn take(&mut self, byte: &mut u8) -> Next {
        let value = |len, filler| if len == 0 { Next::Field } else { Next::Value(len, filler) };
        match self.next {
            Next::Preface(at) if PREFACE[at] != *byte => Next::Untouched,
            Next::Preface(at) if at + 1 < PREFACE.len() => Next::Preface(at + 1),
            Next::FrameHead(mut head, at) => {
                head[at] = *byte;
                if at + 1 < FRAME_HEAD_LEN {
                    return Next::FrameHead(head, at + 1);
                }
                self.left = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
                if head[3] == HEADERS && head[4] & PADDED_OR_PRIORITY == 0 {
                    Next::Field
                } else {
                    Next::RestOfFrame
                }
            }
            Next::Field => match *byte {
                0xff | 0x3f => Next::Number,
                // An index, or a size of the table.
                0x80.. | 0x20..0x40 => Next::Field,
                literal => match literal & if literal < 0x40 { 0x0f } else { 0x3f } {
                    name @ AUTHORITY..=LAST_PSEUDO_HEADER => {
                        Next::ValueLen { is_authority: name == AUTHORITY }
                    }
                    0 => Next::NameLen,
                    _ => Next::RestOfFrame,
                },
            },
            Next::NameLen => match usize::from(*byte) {
                len @ 1..0x7f => Next::Name { at: 0, len, is_authority: len == AUTHORITY_NAME.len() },
                _ => Next::RestOfFrame,
            },
            Next::Name { at: 0, .. } if *byte != b':' => Next::RestOfFrame,
            Next::Name { at, len, is_authority } => {
                let is_authority = is_authority && AUTHORITY_NAME[at] == *byte;
                if at + 1 < len {
                    Next::Name { at: at + 1, len, is_authority }
                } else {
                    Next::ValueLen { is_authority }
                }
            }
            Next::Number if *byte >= 0x80 => Next::Number,
            Next::Number => Next::Field,
            Next::ValueLen { is_authority } => {
                let code = if *byte >= 0x80 { Code::Huffman } else { Code::Plain };
                match (usize::from(*byte & 0x7f), is_authority) {
                    (0x7f, true) => Next::AuthorityLen(0x7f, code, 0),
                    (0x7f, false) => Next::RestOfFrame,
                    (len @ 1.., true) => Next::Authority(len, code),
                    (len, _) => value(len, None),
                }
            }
            Next::AuthorityLen(len, code, shift) => match len + (usize::from(*byte & 0x7f) << shift) {
                len if *byte < 0x80 => Next::Authority(len, code),
                len if shift == 0 => Next::AuthorityLen(len, code, 7),
                _ => Next::RestOfFrame,
            },
            Next::Authority(len, Code::Plain) => {
                *byte = b'X';
                value(len - 1, Some(*byte))
            }
            Next::Authority(len, Code::Huffman) if *byte == HUFFMAN_COMMENT => {
                *byte = HUFFMAN_X;
                value(len - 1, Some(*byte))
            }
            Next::Value(len, filler) => {
                *byte = filler.unwrap_or(*byte);
                value(len - 1, filler)
            }
            Next::Untouched | Next::Preface(_) | Next::Authority(..) | Next::RestOfFrame => Next::RestOfFrame,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MendedAuthority<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, before) = (self.get_mut(), buffer.filled().len());
        ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
        this.mend(&mut buffer.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MendedAuthority<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        [&u32::try_from(payload.len()).unwrap().to_be_bytes()[1..], &[kind, 4, 0, 0, 0, 1], payload].concat()
    }

    /// A connection with settings, a request with this authority, and data that looks the same.
    fn connection(authority: &[u8]) -> Vec<u8> {
        let head = [&b"\x3f\xe1\x1f\x83\x86\x44\x02/#\x41"[..], authority, b"\x5f\x02##"].concat();
        [PREFACE, &frame(4, b""), &frame(HEADERS, &head), &frame(0, b"\x41\x02##"), &frame(HEADERS, &head)]
            .concat()
    }

    fn mended(mut bytes: Vec<u8>, piece_len: usize) -> Vec<u8> {
        let mut stream = MendedAuthority::new((), true);
        bytes.chunks_mut(piece_len).for_each(|piece| stream.mend(piece));
        bytes
    }

    #[test]
    fn only_the_authority_changes_however_the_bytes_arrive() {
        let long = |first, rest| [&[0x7f, 0x81, 0x01, first][..], &[rest; 255]].concat();
        let cases: [(&[u8], &[u8]); 5] = [
            (b"\x03#a[", b"\x03XXX"),
            (b"\x83\xff\xa3\x55", b"\x83\xfc\xfc\xfc"),
            (b"\x83\x1d\xc0\x7f", b"\x83\x1d\xc0\x7f"),
            (b"\x00", b"\x00"),
            (&long(b'#', b';'), &long(b'X', b'X')),
        ];
        for (sent, read) in cases {
            for piece_len in [1, 2, 7, 1000] {
                assert_eq!(mended(connection(sent), piece_len), connection(read), "{sent:?} by {piece_len}");
            }
        }
        let of_http_1 = [b"POST / HTTP/1.1\r\n", &connection(b"\x01#")[..]].concat();
        assert_eq!(mended(of_http_1.clone(), 5), of_http_1);
    }

    #[test]
    fn the_addresses_of_a_client_that_spells_the_names_out_are_overwritten() {
        let request = |authority: &[u8]| {
            let head = [b"\x40\x05:path\x02/,\x40\x0a:authority\x07", authority, b"\x83\x40\x02te\x01,"];
            [PREFACE, &frame(HEADERS, &head.concat())].concat()
        };
        for piece_len in [1, 3, 1000] {
            assert_eq!(mended(request(b"a:1,b:2"), piece_len), request(b"XXXXXXX"));
        }
    }

    /// `VAYLIX_FUZZ_ROUNDS` sets the number of connections.
    #[test]
    fn random_headers_change_nothing_outside_their_frames() {
        let rounds = std::env::var("VAYLIX_FUZZ_ROUNDS").map_or(20_000, |rounds| rounds.parse().unwrap());
        let pieces: [&[u8]; 9] = [
            b"\x41",
            b"\x01",
            b"\x40\x0a:authority",
            b"\x00",
            b"\x7f",
            b"\xff",
            b"\x3f",
            b"\x83\xff",
            b"\x03:a",
        ];
        let mut random = fastrand::Rng::with_seed(1);
        let mut changed = 0;
        for _ in 0..rounds {
            let mut head = Vec::new();
            for _ in 0..random.usize(..12) {
                let any = vec![random.u8(..); random.usize(..3).pow(8)];
                head.extend_from_slice(if random.bool() { random.choice(pieces).unwrap() } else { &any });
            }
            let start = PREFACE.len() + FRAME_HEAD_LEN;
            let data = frame(0, b"\x41\x02##");
            let sent = [PREFACE, &frame(HEADERS, &head), &data].concat();
            let read = mended(sent.clone(), random.usize(1..40));
            assert_eq!(read, mended(sent.clone(), sent.len()), "{head:?}");
            assert!(read[..start] == sent[..start] && read.ends_with(&data), "{head:?}");
            let is_kept = |(sent, read): (&u8, &u8)| sent == read || [b'X', HUFFMAN_X].contains(read);
            assert!(sent.iter().zip(&read).all(is_kept), "{head:?}");
            changed += usize::from(read != sent);
        }
        assert!(changed > rounds / 50, "the headers reach the rewrite: {changed}");
    }

    #[test]
    fn a_field_that_is_cut_off_ends_with_its_frame() {
        for head in (0..=u16::MAX).map(|two| [[0x41].as_slice(), &two.to_be_bytes()].concat()) {
            let rest = [frame(0, b"####"), frame(HEADERS, b"\x41\x01#")].concat();
            let read = mended([PREFACE, &frame(HEADERS, &head), &rest].concat(), 64);
            assert!(read.ends_with(&[frame(0, b"####"), frame(HEADERS, b"\x41\x01X")].concat()), "{head:?}");
        }
    }
}
