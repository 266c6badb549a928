//! `vaylix audit verify`: verifies the hash chain of the audit log.

use vaylix_services::audit::{VerifyError, verify};

use super::{line, or_none};
use crate::error::ServerError;
use crate::options::AuditLogArgs;

/// Verifies an audit log and returns its summary.
///
/// # Errors
/// The first line that does not continue the chain, the gaps, or the file that cannot be read.
pub(super) fn run(arguments: &AuditLogArgs) -> Result<String, ServerError> {
    let path = arguments.path.clone().unwrap_or_else(|| arguments.data_dir.join("audit.log"));
    let summary = verify(&path).map_err(|error| match error {
        VerifyError::Missing { .. } => ServerError::NoAuditLog(error),
        error => ServerError::Audit(error),
    })?;
    if let Some(torn) = &summary.torn {
        let (line, bytes) = (torn.line, torn.bytes);
        tracing::warn!(
            "line {line} is incomplete ({bytes} bytes): the server will truncate it on the next start"
        );
    }
    if !summary.gaps.is_empty() {
        return Err(ServerError::Audit(VerifyError::Incomplete { gaps: summary.gaps }));
    }
    let mut out = String::new();
    line(&mut out, "status", "ok");
    line(&mut out, "files", summary.files);
    line(&mut out, "events", summary.events);
    line(&mut out, "first_sequence", or_none(summary.first_sequence));
    line(&mut out, "last_sequence", summary.last_sequence);
    line(&mut out, "last_hash", summary.last_hash);
    line(&mut out, "unfinished_line", or_none(summary.torn.map(|torn| torn.line)));
    Ok(out)
}
