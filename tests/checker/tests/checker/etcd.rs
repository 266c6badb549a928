//! Each guarantee of etcd's watches is named when it is broken, and writes without an answer are judged.

use vaylix_checker::etcd::{Entry, Event, Guarantee, Record, Response, Selection, Unanswered, Watch};
use vaylix_checker::replay::{Saw, Step};

const ALL: Selection = Selection { prefix: "", puts: true, deletions: true, previous: true };

fn writes(pairs: &[(&str, Option<i64>)]) -> Vec<(String, Option<i64>)> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect()
}

/// Revision 1 creates a and b. Revision 2 changes a, and its answer is lost. Revision 4 deletes b.
fn record() -> Record {
    let step = |revision: u64, pairs| {
        let (invoked, returned) = (revision * 10, revision * 10 + 1);
        Step { invoked, returned, revision, is_read: false, saw: vec![], wrote: writes(pairs) }
    };
    let first = Some(Entry { value: 1, created: 1, modified: 1, version: 1 });
    let second = Some(Entry { value: 2, created: 1, modified: 2, version: 2 });
    let event =
        |revision, key: &str, entry, previous| Event { revision, key: key.to_owned(), entry, previous };
    let unanswered = |value| Unanswered { invoked: 20, needs: vec![], writes: writes(&[("a", Some(value))]) };
    Record {
        steps: vec![step(1, &[("a", Some(1)), ("b", Some(1))]), step(4, &[("b", None), ("c", None)])],
        unanswered: vec![unanswered(2), unanswered(3)],
        log: vec![
            event(1, "a", first, None),
            event(1, "b", first, None),
            event(2, "a", second, first),
            event(4, "b", None, first),
        ],
        watches: vec![],
    }
}

/// The events of the log at these places.
fn events(places: &[usize]) -> Response {
    Response::Events(places.iter().map(|at| record().log[*at].clone()).collect())
}

fn violation(selection: Selection, responses: &[Response]) -> Option<Guarantee> {
    let watches = vec![Watch { selection, after: 0, responses: responses.to_vec() }];
    let judgement = Record { watches, ..record() }.judge();
    assert!(judgement.calls.is_right(), "{judgement}");
    judgement.violations.first().map(|(guarantee, _)| *guarantee)
}

#[test]
fn right_watches_pass() {
    use Response::{Created, Progress};
    let responses = [Created, events(&[1, 0]), Progress(1), Created, events(&[2]), Progress(3), events(&[3])];
    assert_eq!(violation(ALL, &responses), None);
    assert_eq!(violation(Selection { puts: false, ..ALL }, &[Progress(3), events(&[3])]), None);
    assert_eq!(violation(Selection { prefix: "a", ..ALL }, &[events(&[0, 2]), Progress(9)]), None);
}

#[test]
fn each_broken_guarantee_is_named() {
    use Response::{Created, Progress};
    let changed = |change: fn(&mut Event)| {
        let mut event = record().log[2].clone();
        change(&mut event);
        vec![events(&[0, 1]), Response::Events(vec![event])]
    };
    let cases = [
        (Guarantee::Ordered, vec![events(&[2, 0, 1])]),
        (Guarantee::Ordered, vec![events(&[0, 1, 2]), Created, Progress(1)]),
        (Guarantee::Unique, vec![events(&[0, 1, 2]), events(&[2])]),
        (Guarantee::Reliable, vec![events(&[0, 1]), events(&[3])]),
        (Guarantee::Reliable, changed(|event| event.key = "c".to_owned())),
        (Guarantee::Reliable, changed(|event| event.entry.as_mut().unwrap().value = 3)),
        (Guarantee::Atomic, vec![events(&[0]), events(&[1])]),
        (Guarantee::Resumable, vec![events(&[0, 1]), Created, events(&[3])]),
        (Guarantee::Bookmarkable, vec![events(&[0, 1]), Progress(2), events(&[2])]),
        (Guarantee::IsCreate, changed(|event| event.entry.as_mut().unwrap().created = 2)),
        (Guarantee::PrevKv, changed(|event| event.previous = None)),
    ];
    for (guarantee, responses) in cases {
        assert_eq!(violation(ALL, &responses), Some(guarantee), "{responses:?}");
    }
    let everything = [events(&[0, 1, 2, 3])];
    assert_eq!(violation(Selection { previous: false, ..ALL }, &everything), Some(Guarantee::PrevKv));
    assert_eq!(violation(Selection { deletions: false, ..ALL }, &everything), Some(Guarantee::Filter));
    assert_eq!(violation(Selection { prefix: "a", ..ALL }, &everything), Some(Guarantee::Filter));
}

#[test]
fn the_log_must_be_the_work_of_the_calls() {
    assert_eq!(record().judge().unanswered_applied, 1);
    let is_caught = |change: fn(&mut Record)| {
        let mut record = record();
        change(&mut record);
        !record.judge().calls.is_right()
    };
    assert!(is_caught(|record| record.unanswered.clear()), "a refused write is applied");
    assert!(is_caught(|record| record.log.truncate(3)), "an acknowledged write is lost");
    assert!(is_caught(|record| drop(record.log.remove(0))), "half of a write is lost");
    assert!(is_caught(|record| record.unanswered[0].invoked = 99), "a write is applied before it is sent");
    assert!(
        is_caught(|record| record.unanswered[0].needs = vec![("a".to_owned(), Saw::Exists(false))]),
        "a write is applied against its condition"
    );
    assert!(
        is_caught(|record| record.log.push(Event { revision: 5, ..record.log[2].clone() })),
        "a write is applied twice"
    );
}
