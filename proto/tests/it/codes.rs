//! The table of error codes matches its documentation.

use std::collections::HashSet;

use vaylix_proto::{Code, Retry, WireError};

const DOCUMENT: &str = include_str!("../../../docs/reference/error-codes.md");

/// Code, name, retry and occasion of every row of the document.
fn rows() -> Vec<[&'static str; 4]> {
    DOCUMENT
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.strip_suffix(" |"))
        .map(|row| row.split(" | ").collect::<Vec<_>>())
        .filter(|cells| is_code(cells[0]))
        .map(|cells| cells.try_into().expect("four cells"))
        .collect()
}

fn is_code(cell: &str) -> bool {
    matches!(cell.split_once('-'), Some((area, number)) if area.len() == 3 && number.len() == 3)
}

#[test]
fn the_document_lists_the_table_in_order() {
    let documented: Vec<_> = rows().iter().map(|[code, name, retry, ..]| (*code, *name, *retry)).collect();
    let table: Vec<_> = Code::ALL
        .iter()
        .map(|code| {
            let retry = match code.retry() {
                Retry::Never => "never",
                Retry::Backoff => "later",
                Retry::AtLeader => "at the leader",
                Retry::OutcomeUnknown => "unknown",
            };
            (code.code(), code.name(), retry)
        })
        .collect();
    assert_eq!(documented, table);
}

#[test]
fn every_row_has_an_occasion() {
    for [code, _, _, occasion] in rows() {
        assert!(occasion.ends_with('.'), "{code}: {occasion}");
    }
}

#[test]
fn codes_are_unique_and_can_be_looked_up() {
    let codes: HashSet<_> = Code::ALL.iter().map(|code| code.code()).collect();
    assert_eq!(codes.len(), Code::ALL.len());
    for code in Code::ALL {
        assert_eq!(Code::from_code(code.code()), Some(*code));
        assert_eq!(code.to_string(), code.code());
    }
    assert_eq!(Code::from_code("TRN-000"), None);
}

#[test]
fn errors_of_the_codec_have_the_messages_of_the_protocol() {
    for (error, message) in [
        (WireError::InvalidFrame, "invalid frame"),
        (WireError::UnknownOpcode(0), "unknown opcode: 0x00"),
        (WireError::UnknownStatus(3), "unknown status: 0x03"),
        (WireError::UnsupportedCommand("VOTE"), "unsupported command for transport: VOTE"),
        (WireError::VersionMismatch { found: 1 }, "protocol version mismatch: expected 2, got 1"),
        (WireError::FrameTooLarge { size: 2, max: 1 }, "frame too large: 2 bytes exceeds maximum 1 bytes"),
        (WireError::UnexpectedEnd, "unexpected end of input"),
        (WireError::CorruptedPayload, "corrupted payload"),
        (
            WireError::ChecksumMismatch { expected: 0xAB, found: 0xCD },
            "frame checksum mismatch: expected 0x000000AB, got 0x000000CD",
        ),
        (WireError::UnsupportedFrameFlags(2), "unsupported frame flags: 0x02"),
        (WireError::CompressionFailure, "frame compression failure"),
        (WireError::InvalidUtf8, "invalid utf-8 in payload"),
        (WireError::NegotiationFailed("reason"), "protocol negotiation failed: reason"),
        (WireError::CapabilityMismatch("reason"), "transport capability mismatch: reason"),
        (
            WireError::DecompressedTooLarge { size: 2, max: 1 },
            "decompressed frame too large: 2 bytes exceeds maximum 1 bytes",
        ),
        (WireError::StateViolation("reason"), "protocol state violation: reason"),
    ] {
        assert_eq!(error.to_string(), message);
    }
}
