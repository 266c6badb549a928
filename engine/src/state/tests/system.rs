//! The system part, and operations authorized under an older access revision.

use super::*;

fn put(key: &'static str, value: &'static [u8]) -> SystemChange<'static> {
    SystemChange::Put { key: key.into(), value: value.into() }
}

fn system(expect_revision: u64, changes: Vec<SystemChange<'_>>) -> Op<'_> {
    Op::System { expect_revision, changes }
}

const DONE: Outcome = Outcome::Reply(Reply::Ok);

#[test]
fn records_are_kept_apart_from_keys() {
    let mut fixture = Fixture::new();
    fixture.run(&set("user/a", "key"));
    assert_eq!(
        fixture.apply(vec![system(0, vec![put("user/a", b"1"), put("user/b", b"2"), put("z", b"3")])]),
        [DONE]
    );
    let delete = SystemChange::Delete { key: "user/b".into() };
    assert_eq!(fixture.apply(vec![system(1, vec![delete, put("user/c", b"4")])]), [DONE]);
    fixture.run(&Command::Clear);
    let view = fixture.state.root();
    let records: Vec<_> = view.system_iter("user/").map(|(key, value)| (key, &value[..])).collect();
    assert_eq!(records, [("user/a", &b"1"[..]), ("user/c", b"4")]);
    assert_eq!(fixture.state.reader().system_get("z"), Some("3".into()));
    assert_eq!((view.access_revision(), fixture.state.reader().access_revision()), (2, 2));
    assert!(view.is_empty());
}

#[test]
fn a_change_derived_from_an_older_revision_is_stale() {
    let mut fixture = Fixture::new();
    assert_eq!(
        fixture.apply(vec![system(0, vec![put("a", b"1")]), system(0, vec![put("a", b"2")])]),
        [DONE, Outcome::Stale]
    );
    assert_eq!(fixture.apply(vec![system(2, vec![put("a", b"3")])]), [Outcome::Stale]);
    assert_eq!(fixture.state.root().system_get("a").unwrap(), "1");
    assert_eq!(fixture.state.access_revision(), 1);
}

#[test]
fn operations_authorized_under_an_older_revision_are_stale() {
    let mut fixture = Fixture::new();
    fixture.run(&set_px("old", "1", 1));
    fixture.run(&set("k", "1"));
    fixture.now_ms += 1;
    let batch = Batch {
        time_ms: fixture.now_ms,
        access_revision: 0,
        ops: vec![
            Op::Incr { key: "k" },
            system(0, vec![put("a", b"1")]),
            Op::Incr { key: "k" },
            Op::Exec(vec![Op::Incr { key: "k" }]),
            Op::Restore { entries: vec![] },
            Op::Clear,
            Op::Sweep { limit: 9 },
        ],
    };
    let done = |reply| Outcome::Reply(reply);
    let stale = || Outcome::Stale;
    let expected =
        vec![done(Reply::Integer(2)), DONE, stale(), stale(), stale(), stale(), done(Reply::Count(1))];
    assert_eq!(fixture.apply_batch(&batch), expected);
    assert_eq!(fixture.run(&get("k")), value("2"));
}

#[test]
fn a_stamp_has_the_revision_at_which_it_was_written_or_else_that_of_the_upgrade() {
    let stamp = |fixture: &mut Fixture, name: &str| {
        let changes =
            vec![SystemChange::Put { key: format!("{STAMP_PREFIX}{name}").into(), value: Vec::new().into() }];
        fixture.apply(vec![Op::System { expect_revision: fixture.state.access_revision(), changes }]);
    };
    let mut fixture = Fixture::activated(FeatureLevel::TOKENS);
    stamp(&mut fixture, "early");
    assert_eq!(fixture.state.root().stamped_until("early"), None, "a leader of that level may write none");
    fixture.run(&set("a", "1"));
    fixture.apply(vec![Op::Activate { level: FeatureLevel::STAMPS.get() }]);
    fixture.run(&set("a", "2"));
    stamp(&mut fixture, "late");
    fixture.run(&set("a", "3"));
    let root = fixture.state.root();
    assert_eq!(["early", "never", "late"].map(|name| root.stamped_until(name)), [Some(2), Some(2), Some(3)]);
}
