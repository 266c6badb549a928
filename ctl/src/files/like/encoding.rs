//! How a file is saved, so that an export changes no line that keeps its values.

use crate::files::{Format, properties};

pub(super) struct Encoding {
    charset: Charset,
    has_carriage_returns: bool,
}

enum Charset {
    Utf8,
    MarkedUtf8,
    Utf16(fn(u16) -> [u8; 2]),
    Latin1,
}

impl Encoding {
    pub(super) fn of(content: &[u8], format: Format) -> Self {
        let charset = match content {
            [0xef, 0xbb, 0xbf, ..] => Charset::MarkedUtf8,
            [0xff, 0xfe, ..] => Charset::Utf16(u16::to_le_bytes),
            [0xfe, 0xff, ..] => Charset::Utf16(u16::to_be_bytes),
            _ if format == Format::Properties && properties::is_latin1(content) => Charset::Latin1,
            _ => Charset::Utf8,
        };
        let first_line = content.split(|byte| *byte == b'\n').next().unwrap_or_default();
        Self { charset, has_carriage_returns: matches!(first_line, [.., b'\r'] | [.., b'\r', 0]) }
    }

    pub(super) fn encode(&self, text: &str) -> Vec<u8> {
        let text = if self.has_carriage_returns { text.replace('\n', "\r\n") } else { text.to_owned() };
        match self.charset {
            Charset::Utf8 => text.into_bytes(),
            Charset::MarkedUtf8 => format!("\u{feff}{text}").into_bytes(),
            Charset::Utf16(bytes) => format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect(),
            Charset::Latin1 => {
                text.chars().map(|c| u8::try_from(c).expect("what an export adds is ASCII")).collect()
            }
        }
    }
}
