//! What a running node has on disk, verified through the control plane.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use tonic::Streaming;
use tonic::transport::Channel;
use vaylix_admin_proto::v1::audit_service_client::AuditServiceClient;
use vaylix_admin_proto::v1::cluster_service_client::ClusterServiceClient;
use vaylix_admin_proto::v1::maintenance_service_client::MaintenanceServiceClient;
use vaylix_admin_proto::v1::verify_storage_response::Event;
use vaylix_admin_proto::v1::*;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::{Connection, set_command};
use vaylix_testkit::workload::Workload;
use vaylix_testkit::{Server, http, wait};

use crate::support::{ADMIN, admin_address, by_admin, call, channel, run};

/// The responses of one verification.
#[derive(Debug)]
struct Verification {
    findings: Vec<StorageFinding>,
    progress: Vec<StorageProgress>,
    done: StorageVerification,
}

async fn start_verification(channel: &Channel) -> Streaming<VerifyStorageResponse> {
    let mut client = MaintenanceServiceClient::new(channel.clone());
    client.verify_storage(by_admin(VerifyStorageRequest {})).await.unwrap().into_inner()
}

async fn finish(mut stream: Streaming<VerifyStorageResponse>) -> Verification {
    let (mut findings, mut progress, mut done) = (Vec::new(), Vec::new(), None);
    while let Some(response) = stream.message().await.unwrap() {
        assert!(done.is_none(), "no response follows the end");
        assert!(response.header.is_some());
        match response.event.unwrap() {
            Event::Waiting(_) => {}
            Event::Progress(step) => progress.push(step),
            Event::Finding(finding) => findings.push(finding),
            Event::Done(summary) => done = Some(summary),
        }
    }
    Verification { findings, progress, done: done.expect("it came to its end") }
}

fn segments(data_dir: &Path) -> Vec<PathBuf> {
    let mut found: Vec<_> = fs::read_dir(data_dir.join("wal"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|end| end == "wal"))
        .filter(|path| !path.file_name().unwrap().to_str().unwrap().starts_with("active"))
        .collect();
    found.sort();
    found
}

fn metrics(server: &Server) -> String {
    let authorization = http::basic(ADMIN.0, ADMIN.1);
    let response =
        http::request(admin_address(server), "GET", "/metrics", &[("authorization", &authorization)], b"")
            .unwrap();
    response.text().to_string()
}

#[test]
fn a_finding_is_returned_logged_audited_and_counted() {
    // Segments of a few writes each.
    let server = Server::start(&["--wal-segment-size-bytes", "65536"]).unwrap();
    let mut data = Connection::login(server.address()).unwrap();
    for number in 0..200 {
        data.call(&set_command(&format!("k{number}"), "v".repeat(2000))).unwrap().unwrap();
    }
    assert_eq!(call(&server, "POST", "/v1/snapshots", "").0, 200);
    run(async {
        let channel = channel(admin_address(&server)).await;
        let status = async || {
            let mut client = ClusterServiceClient::new(channel.clone());
            client
                .get_status(by_admin(GetStatusRequest::default()))
                .await
                .unwrap()
                .into_inner()
                .status
                .unwrap()
        };
        assert_eq!(status().await.last_verification, None);
        // The help of another metric names it, too.
        assert!(!metrics(&server).contains("\nvaylix_storage_verified_timestamp_seconds "));

        let verification = finish(start_verification(&channel).await).await;
        assert_eq!(verification.findings, [], "nothing is wrong");
        assert_eq!(verification.done.finding_count, 0);
        assert!(
            verification.done.byte_count > 200 * 2000 && verification.done.entry_count >= 200,
            "{verification:?}"
        );
        assert!(
            verification.done.segment_count > 2 && verification.done.snapshot_count == 1,
            "{verification:?}"
        );
        assert!(verification.done.audit_event_count > 0, "{verification:?}");
        assert_eq!(status().await.last_verification, Some(verification.done));
        let page = metrics(&server);
        assert!(page.contains("\nvaylix_storage_findings 0\n"), "{page}");
        assert!(page.contains("\nvaylix_storage_verified_timestamp_seconds "), "{page}");

        // A bit that the disk has turned in a record that is not read before a restore.
        let segment = &segments(server.data_dir())[0];
        let file = fs::OpenOptions::new().read(true).write(true).open(segment).unwrap();
        let mut byte = [0];
        file.read_exact_at(&mut byte, 700).unwrap();
        file.write_all_at(&[byte[0] ^ 4], 700).unwrap();

        let verification = finish(start_verification(&channel).await).await;
        assert_eq!(
            (verification.findings.len(), verification.done.finding_count),
            (1, 1),
            "{verification:?}"
        );
        let finding = &verification.findings[0];
        assert_eq!(finding.code, "ENG-007");
        assert_eq!(finding.file, segment.display().to_string());
        assert_eq!(finding.offset, Some(512), "{finding:?}");
        assert!(!finding.message.is_empty() && finding.advice.contains("restore"), "{finding:?}");
        assert_eq!(status().await.last_verification.unwrap().finding_count, 1);
        assert!(metrics(&server).contains("\nvaylix_storage_findings 1\n"));
        assert!(server.wait_for_log("storage verification found damage").unwrap().contains("ENG-007"));

        let mut audit = AuditServiceClient::new(channel.clone());
        let mut events = async |event_type: &str| {
            let filter = AuditFilter { event_type: event_type.to_owned(), ..Default::default() };
            let request = ReadEventsRequest { size: 1000, filter: Some(filter), ..Default::default() };
            audit.read_events(by_admin(request)).await.unwrap().into_inner().events
        };
        let requests = events("storage_verification").await;
        assert_eq!(requests.len(), 2);
        assert!(requests.iter().all(|event| event.user == "vaylix" && event.status == "ok"), "{requests:?}");
        let damage = events("storage_damage").await;
        assert_eq!(damage.len(), 1, "{damage:?}");
        assert_eq!(damage[0].details["error_code"], "ENG-007");
        assert_eq!(damage[0].details["file"], finding.file);
        let ended = events("storage_verified").await;
        let counts: Vec<_> = ended.iter().map(|event| event.details["findings"].as_str()).collect();
        assert_eq!(counts, ["0", "1"]);
        assert!(ended.iter().all(|event| event.details["result"] == "complete"), "{ended:?}");
    });
}

/// While clients write, snapshots are taken and old segments of the log are deleted.
#[test]
fn verification_under_load_finds_nothing() {
    let server = Server::start(&[
        "--wal-segment-size-bytes",
        "65536",
        "--wal-retain-segments",
        "1",
        "--pitr-retain-bytes",
        "400000",
        "--audit-max-bytes",
        "4096",
    ])
    .unwrap();
    let workload = Workload::new(&[server.address()]).start().unwrap();
    run(async {
        let channel = channel(admin_address(&server)).await;
        let mut segments_before = segments(server.data_dir());
        let (mut removed, mut rounds, begun) = (0, 0, Instant::now());
        while rounds < 8 || removed == 0 {
            rounds += 1;
            assert!(begun.elapsed() < 2 * TIMEOUT, "no segment was deleted");
            workload.await_writes(200, TIMEOUT).unwrap();
            let stream = start_verification(&channel).await;
            assert_eq!(call(&server, "POST", "/v1/snapshots", "").0, 200);
            let verification = finish(stream).await;
            assert_eq!(verification.findings, [], "nothing is wrong");
            let segments = segments(server.data_dir());
            removed += segments_before.iter().filter(|segment| !segments.contains(segment)).count();
            segments_before = segments;
        }
    });
    workload.finish(TIMEOUT).unwrap();
}

#[test]
fn verifications_run_one_at_a_time_and_end_with_their_client() {
    const AT_ONCE: usize = 8;
    let server = Server::start(&["--wal-segment-size-bytes", "1048576"]).unwrap();
    let mut data = Connection::login(server.address()).unwrap();
    for number in 0..40 {
        data.call(&set_command(&format!("k{number}"), "v".repeat(200_000))).unwrap().unwrap();
    }
    let results = || {
        let filter = r#"{"size":1000,"filter":{"eventType":"storage_verified"}}"#;
        let events = call(&server, "POST", "/v1/audit/events", filter).1;
        let result = |event: &serde_json::Value| event["details"]["result"].as_str().unwrap().to_owned();
        events["events"].as_array().map(|events| events.iter().map(result).collect()).unwrap_or_default()
    };
    run(async {
        let channel = channel(admin_address(&server)).await;
        let (mut count, mut waited) = (0, 0);
        // A verification that ends before the next one starts makes none wait.
        while waited == 0 {
            assert!(count < 100 * AT_ONCE, "one at a time");
            let mut streams = Vec::new();
            for _ in 0..AT_ONCE {
                streams.push(start_verification(&channel).await);
            }
            for stream in &mut streams {
                match stream.message().await.unwrap().unwrap().event.unwrap() {
                    Event::Waiting(_) => waited += 1,
                    Event::Progress(StorageProgress { done_bytes: 0, .. }) => {}
                    other => panic!("{other:?}"),
                }
            }
            for stream in streams {
                let verification = finish(stream).await;
                assert_eq!(verification.findings, []);
                assert!(
                    verification.progress.windows(2).all(|pair| pair[0].done_bytes <= pair[1].done_bytes),
                    "{verification:?}"
                );
                assert!(
                    verification.progress.iter().all(|step| step.done_bytes <= step.total_bytes),
                    "{verification:?}"
                );
            }
            count += AT_ONCE;
        }
        let ended: Vec<String> = results();
        assert_eq!(ended, vec!["complete"; count]);
    });
    let _busy = Workload::new(&[server.address()]).start().unwrap();
    wait::within("one was cancelled", TIMEOUT, || {
        run(async {
            let mut stream = start_verification(&channel(admin_address(&server)).await).await;
            stream.message().await.unwrap().unwrap();
        });
        let ended: Vec<String> = results();
        ended.iter().any(|result| result == "cancelled").then_some(())
    })
    .unwrap();
}

#[test]
fn a_node_warns_while_its_recovery_window_is_shorter_than_configured() {
    const WARNING: &str = "not enough space for the point-in-time recovery window";
    const WHOLE: &str = "\nvaylix_pitr_missing_seconds 0\n";
    let after_snapshots = |flags: &[&str]| {
        let server = Server::start(flags).unwrap();
        let mut connection = Connection::login(server.address()).unwrap();
        for _ in 0..3 {
            connection.call(&set_command("key", "value")).unwrap().unwrap();
            assert_eq!(call(&server, "POST", "/v1/snapshots", "").0, 200);
        }
        server
    };
    let no_space = ["--pitr-retain-bytes=1", "--wal-retain-segments=0"];

    let short = after_snapshots(&no_space);
    short.wait_for_log(WARNING).unwrap();
    let page = metrics(&short);
    assert!(page.contains("\nvaylix_pitr_missing_seconds 86"), "nearly the whole day: {page}");

    let healing = after_snapshots(&[&no_space[..], &["--pitr-retain-seconds=2"]].concat());
    wait::until("the window is whole again", || metrics(&healing).contains(WHOLE).then_some(()));

    // The retained log restores every state, and a window that is off lacks nothing.
    for flags in [&no_space[..1], &["--pitr-retain-bytes=0", "--wal-retain-segments=0"]] {
        let server = after_snapshots(flags);
        assert!(metrics(&server).contains(WHOLE), "{flags:?}");
    }
}
