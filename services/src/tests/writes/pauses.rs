//! Every kind of write against the pause of a flag.

use vaylix_proto::{Code, Reply};

use super::{Does, Fixture, Way, command, table};
use crate::Listener;

const RUNNING: &str = r#"{"state":"ENABLED","variants":{"on":true,"off":false},"defaultVariant":"on"}"#;
const PAUSED: &str = r#"{"state":"ENABLED","variants":{"on":true,"off":false},"defaultVariant":"on",
    "targeting":{"if":[true,"off",null]}}"#;
const SET: Way = Way::Command(Listener::DataPlane, "set KEY VALUE");
const REFUSED: Option<Code> = Some(Code::InvalidFlag);

fn paused_by_file() -> String {
    PAUSED.replace(r#""state""#, r#""metadata":{"pausedByFile":"off"},"state""#)
}

#[tokio::test]
async fn no_write_ends_the_pause_of_an_operator_and_every_write_ends_that_of_a_file() {
    let fixture = Fixture::open().await;
    for (does, way) in table() {
        // A plan keeps the pause, and is not refused.
        let is_plan = matches!(way, Way::PlanPut | Way::PlanPrune);
        if is_plan || !matches!(does, Does::Replace | Does::Expire | Does::Delete) {
            continue;
        }
        fixture.prepare(does, "f/a", PAUSED).await;
        assert_eq!(fixture.write(way, "f/a", RUNNING).await, REFUSED, "{way:?}");
        fixture.prepare(does, "f/a", &paused_by_file()).await;
        assert_eq!(fixture.write(way, "f/a", RUNNING).await, None, "{way:?}");
    }
    fixture.close().await;
}

#[tokio::test]
async fn a_write_may_change_a_paused_flag_if_its_users_keep_their_value() {
    let fixture = Fixture::open().await;
    fixture.prepare(Does::Replace, "f/a", PAUSED).await;
    for (value, expected) in [
        (PAUSED.replace("null", r#""on""#), None),
        (PAUSED.replace(r#""off":false"#, r#""off":true"#), REFUSED),
        (PAUSED.replace(r#"true,"off",null"#, r#"true,"on",null"#), REFUSED),
        (PAUSED.replace("ENABLED", "DISABLED"), REFUSED),
        (paused_by_file(), REFUSED),
    ] {
        assert_eq!(fixture.write(SET, "f/a", &value).await, expected, "{value}");
    }
    for line in ["set KEY VALUE ex 1000", "set KEY VALUE lease LEASE"] {
        let way = Way::Command(Listener::DataPlane, line);
        assert_eq!(fixture.write(way, "f/a", PAUSED).await, REFUSED, "{line}");
    }
    fixture.close().await;
}

#[tokio::test]
async fn a_deletion_in_pages_is_refused_at_its_first_page() {
    let fixture = Fixture::open().await;
    fixture.run(&format!("mset f/a {RUNNING:?} f/b {PAUSED:?}")).await;
    let first_page = Way::Command(Listener::DataPlane, "delrange KEY* limit 1");
    assert_eq!(fixture.write(first_page, "f/", "").await, REFUSED);
    assert_eq!(fixture.write(first_page, "f/a", "").await, None);
    fixture.close().await;
}

#[tokio::test]
async fn a_write_that_races_with_a_pause_comes_before_it_or_is_refused() {
    let fixture = Fixture::open().await;
    for way in [SET, Way::EtcdPut, Way::EtcdDeleteRange, Way::PlanPrune] {
        fixture.prepare(Does::Replace, "f/a", RUNNING).await;
        let mut operator = fixture.caller(Listener::ControlPlane);
        let pause = operator.run(command(&format!("set f/a {PAUSED:?}")));
        let (paused, written) = tokio::join!(pause, fixture.send(way, "f/a", RUNNING));

        paused.unwrap();
        assert!(written.err().is_none_or(|refusal| refusal.known_code() == REFUSED), "{way:?}");
        assert_eq!(fixture.run("get f/a").await, Reply::Value(PAUSED.into()), "{way:?}");
    }
    fixture.close().await;
}
