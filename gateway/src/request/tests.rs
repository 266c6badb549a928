//! What the context of a request records.

use std::sync::Arc;
use std::time::Instant;

use vaylix_proto::{Command, Opcode, Reply};

use super::recorder::Recorder;
use crate::audit::{self, Log};
use crate::latency::RequestClass;
use crate::tests::{connection, open};
use crate::write::rules::op_of;
use crate::{AuditDetails, ClientContext, Connection, Effects, Listener, errors};

#[tokio::test]
async fn a_request_is_recorded_without_a_node() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("audit.log");
    let log = Log::open(audit::Settings::new(path.clone())).unwrap();
    let recorder = Arc::new(Recorder::new(log));
    let client = ClientContext::new(Arc::clone(&recorder), connection(7), None);
    let now = Instant::now();
    let mut context = client.context([1; 16], Some(Opcode::Clear), now).unwrap();
    context.set_audit_details(AuditDetails::of(&Command::Clear));
    assert_eq!(context.answer(Ok(Reply::Ok)).complete(), Ok(Reply::Ok));
    // A request that is dropped with its connection is recorded too.
    drop(client.context([2; 16], Some(Opcode::Get), now).unwrap());
    assert_eq!(recorder.latencies.of(RequestClass::Write).len(), 1);
    assert_eq!(recorder.latencies.of(RequestClass::Read).len(), 1);
    recorder.audit.close();
    let events = std::fs::read_to_string(path).unwrap();
    assert!(events.contains("\"clear\"") && events.contains("\"connection_id\":7"), "{events}");
}

/// The event of a refusal names only the first keys, and can be suppressed.
#[tokio::test]
async fn a_write_that_may_have_taken_effect_is_audited_with_all_its_keys() {
    let dir = tempfile::tempdir().unwrap();
    let (node, gateway) = &open(dir.path(), 0).await;
    let client = gateway.new_client(Connection { listener: Listener::ControlPlane, ..connection(1) });
    let command = Command::Del { keys: (1..=20).map(|number| format!("k{number}").into()).collect() };
    for error in [errors::outcome_unknown(), errors::not_on_all(1)] {
        let mut context = client.context([1; 16], Some(command.opcode()), Instant::now()).unwrap();
        context.name_changes(&gateway.audited_prefixes(), &Effects::of(&op_of(&command).unwrap()));
        assert!(context.answer(Err(error)).complete().is_err());
    }
    gateway.close().await;
    node.clone().shutdown().await.unwrap();
    let events = std::fs::read_to_string(dir.path().join("audit.log")).unwrap();
    assert_eq!(events.matches(r#""key.20":"k20""#).count(), 2, "{events}");
}
