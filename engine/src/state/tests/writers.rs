//! Numbered writes: each is executed once, however often the client sends it.

use super::digest::check;
use super::*;

const WRITER: u64 = 0xfeed;

impl Fixture {
    /// A state with one registered writer.
    fn with_writer() -> Self {
        Self::with_writer_at(FeatureLevel::LATEST)
    }

    fn with_writer_at(level: FeatureLevel) -> Self {
        let mut fixture = Self::activated(level);
        assert_eq!(fixture.register(WRITER, "ana"), Outcome::Reply(Reply::Ok));
        fixture
    }

    fn register(&mut self, writer: u64, owner: &str) -> Outcome {
        self.apply(vec![Op::RegisterWriter { writer, owner }]).remove(0)
    }

    /// Sends a command as a numbered write of [`WRITER`].
    fn write(&mut self, number: u64, confirmed_below: u64, command: &Command) -> Outcome {
        let op = Op::from_command(command).expect("an operation on keys");
        let outcome = self.apply(vec![op.numbered(WriteId { writer: WRITER, number, confirmed_below })]);
        check(&self.state.root());
        outcome.into_iter().next().unwrap()
    }
}

#[test]
fn a_repeated_write_gets_its_first_answer_and_changes_nothing() {
    let mut fixture = Fixture::with_writer();
    let counted = |number| Outcome::Reply(Reply::Integer(number));
    assert_eq!(fixture.write(1, 1, &incr("n")), counted(1));
    let revision = fixture.state.revisions()[0];
    fixture.run(&set("n", "10"));
    assert_eq!(fixture.write(1, 1, &incr("n")), counted(1));
    assert_eq!(fixture.state.revisions(), [revision], "that of the first execution");
    assert_eq!(fixture.run(&get("n")), value("10"), "the newer value was not overwritten");
    assert_eq!(fixture.write(2, 1, &incr("n")), counted(11));
    // In another order, as over several connections.
    assert_eq!(fixture.write(4, 1, &incr("n")), counted(12));
    assert_eq!(fixture.write(3, 1, &incr("n")), counted(13));
    for (number, expected) in [(1, 1), (2, 11), (3, 13), (4, 12)] {
        assert_eq!(fixture.write(number, 1, &incr("n")), counted(expected));
    }
    // The answers are part of the state.
    let mut image = Vec::new();
    fixture.state.root().encode(&mut image).unwrap();
    let mut other = Fixture::from_view(StateView::decode(&image[..]).unwrap());
    assert_eq!(other.write(3, 1, &incr("n")), counted(13));
}

#[test]
fn a_late_copy_of_a_write_that_failed_does_not_succeed() {
    let mut fixture = Fixture::with_writer();
    fixture.run(&mset(&[("a", "text"), ("lock", "held")]));
    let missing = set_with("lock", "mine", when(Condition::IfMissing));
    assert_eq!(fixture.write(1, 1, &missing), Outcome::Reply(Reply::Bool(false)));
    let failed = fixture.write(2, 1, &incr("a"));
    let Outcome::Failed(error) = &failed else { panic!("{failed:?}") };
    fixture.run(&del(&["a", "lock"]));
    assert_eq!(fixture.write(1, 1, &missing), Outcome::Reply(Reply::Bool(false)));
    let again = fixture.write(2, 1, &incr("a"));
    let Outcome::Failed(repeated) = &again else { panic!("{again:?}") };
    assert_eq!((repeated.code(), repeated.to_string()), (error.code(), error.to_string()));
    assert_eq!(fixture.run(&Command::Count), Reply::Count(0));
}

#[test]
fn confirmed_answers_are_forgotten_and_their_writes_are_refused() {
    let mut fixture = Fixture::with_writer();
    for number in 1..=5 {
        fixture.write(number, number, &incr("n"));
    }
    let answers = |fixture: &Fixture| {
        fixture.state.root().writers.iter().map(|(_, writer)| writer.answers.len()).sum::<usize>()
    };
    assert_eq!(answers(&fixture), 1);
    assert_eq!(fixture.write(4, 1, &incr("n")), Outcome::Failed(ApplyError::UnknownWriter));
    assert_eq!(fixture.run(&get("n")), value("5"));
}

#[test]
fn a_write_of_an_unknown_writer_is_not_executed() {
    let mut fixture = Fixture::latest();
    let unknown = Outcome::Failed(ApplyError::UnknownWriter);
    assert_eq!(fixture.write(1, 1, &incr("n")), unknown);
    fixture.register(WRITER, "ana");
    assert_eq!(fixture.register(WRITER, "ana"), Outcome::Reply(Reply::Ok), "may be repeated");
    assert_eq!(fixture.register(WRITER, "bob"), unknown, "belongs to another user");
    fixture.write(1, 1, &incr("n"));
    // It ends when it has been idle for an hour.
    fixture.now_ms += 59 * 60_000;
    assert_eq!(fixture.write(2, 2, &incr("n")), Outcome::Reply(Reply::Integer(2)));
    fixture.now_ms += 61 * 60_000;
    assert_eq!(fixture.write(2, 2, &incr("n")), unknown);
    fixture.register(1, "bob");
    assert_eq!(fixture.state.root().writers.iter().len(), 1, "the idle one is gone");
    check(&fixture.state.root());
}

#[test]
fn writers_and_answers_are_bounded() {
    check_bounds(FeatureLevel::LEASES, 1024);
    check_bounds(FeatureLevel::BUDGETS, 32_768);
}

fn check_bounds(level: FeatureLevel, writers_max: u64) {
    let mut fixture = Fixture::with_writer_at(level);
    for number in 1..=1024 {
        fixture.write(number, 1, &set("k", "v"));
    }
    let refused = fixture.write(1025, 1, &set("k", "w"));
    assert_eq!(refused, Outcome::Failed(ApplyError::TooManyOpenWrites));
    assert_eq!(fixture.run(&get("k")), value("v"));
    assert_eq!(fixture.write(1025, 2, &set("k", "w")), Outcome::Reply(Reply::Ok));

    // An answer that is too large to be kept is marked as such; the write is not executed again.
    let large = "x".repeat(65 * 1024);
    fixture.run(&set("large", &large));
    let take = Command::GetDel { key: text("large") };
    assert_eq!(fixture.write(1026, 1026, &take), Outcome::Reply(value(&large)));
    let revision = fixture.state.revisions()[0];
    fixture.run(&set("large", "new"));
    assert_eq!(fixture.write(1026, 1026, &take), Outcome::Failed(ApplyError::AnswerNotKept { revision }));
    assert_eq!(fixture.run(&get("large")), value("new"));

    // The least recently used writer of the same owner makes room.
    fixture.register(1, "bob");
    fixture.now_ms += 60_000;
    fixture.apply((2..writers_max + 2).map(|writer| Op::RegisterWriter { writer, owner: "ana" }).collect());
    let root = fixture.state.root();
    let ids: Vec<u64> = root.writers.iter().map(|(id, _)| id).collect();
    assert_eq!((ids.len() as u64, ids[0], ids.contains(&WRITER)), (writers_max + 1, 1, false));
    check(&root);
}

#[test]
fn all_open_writes_with_small_answers_get_them_again() {
    let job = "j".repeat(4000);
    for (level, expected) in [(FeatureLevel::LEASES, 16), (FeatureLevel::BUDGETS, 1024)] {
        let mut fixture = Fixture::with_writer_at(level);
        let write = |number| WriteId { writer: WRITER, number, confirmed_below: 1 };
        let take = |number| Op::GetDel { key: "job" }.numbered(write(number));
        for number in 1..=1024 {
            fixture.run(&set("job", &job));
            fixture.apply(vec![take(number)]);
        }
        let repeated = fixture.apply((1..=1024).map(take).collect());
        assert_eq!(
            repeated.iter().filter(|outcome| **outcome == Outcome::Reply(value(&job))).count(),
            expected
        );
    }
}

#[test]
fn the_answers_of_a_user_take_limited_memory_and_end_with_the_user() {
    let mut fixture = Fixture::latest();
    fixture.register(1, "bob");
    let of_bob = fixture.state.reader().usage();
    fixture.run(&set("large", &"v".repeat(60_000)));
    for writer in 2..22 {
        fixture.register(writer, "ana");
        let write = |number| WriteId { writer, number, confirmed_below: 1 };
        fixture.apply((1..=60).map(|number| Op::Get { key: "large" }.numbered(write(number))).collect());
    }
    let of_ana = fixture.state.root().usage_by_owner()["ana"];
    assert_eq!((of_ana.writers, of_ana.bytes >> 20), (9, 30), "the idlest writers have made room");
    assert_eq!(fixture.state.reader().usage(), of_ana + of_bob);
    assert_eq!(fixture.apply(vec![Op::EndWriters { owner: "ana" }]), [Outcome::Reply(Reply::Count(9))]);
    assert_eq!(fixture.state.reader().usage(), of_bob);
    check(&fixture.state.root());
}

#[test]
fn a_numbered_transaction_is_executed_once() {
    let mut fixture = Fixture::with_writer();
    let (one, two) = (incr("a"), get("a"));
    let steps = || vec![Op::from_command(&one).unwrap(), Op::from_command(&two).unwrap()];
    let write = WriteId { writer: WRITER, number: 1, confirmed_below: 1 };
    let exec = || vec![Op::ExecWithin { steps: steps(), answer_bytes_max: 100 }.numbered(write)];
    let answer = vec![Outcome::Reply(Reply::Exec(vec![Reply::Integer(1), value("1")]))];
    assert_eq!(fixture.apply(exec()), answer);
    assert_eq!(fixture.apply(exec()), answer);
    assert_eq!(fixture.run(&get("a")), value("1"));
}
