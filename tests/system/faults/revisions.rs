//! Revisions through faults: clients change several keys at once, conditionally and in transactions, while leaders are killed,
//! frozen and cut off. The history is judged by the revisions in the answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use vaylix_checker::replay::{Replay, Saw, Step};
use vaylix_client::protocol::{self as client, ClusterConfig, Config, Credentials, Endpoint};
use vaylix_proto::{Command, Compare, Dump, Operand, Relation, Reply, SetOptions, Text};
use vaylix_testkit::wire::{DEFAULT_LOGIN, set_command};
use vaylix_testkit::{Cluster, Link, http, wait};

use crate::trial::{FAST_ELECTIONS, TIMEOUT, assert_same_state, await_count, call, rounds};

const CLIENTS: u64 = 4;
const KEYS: u64 = 5;
const ANSWERS_BETWEEN: u64 = 300;
const ACCOUNTS: [&str; 2] = ["account:a", "account:b"];

struct Shared {
    epoch: Instant,
    stop: AtomicBool,
    answered: AtomicU64,
}

/// One client, and what it recorded.
struct Client {
    cluster: client::Cluster,
    shared: Arc<Shared>,
    random: u64,
    /// The next value to write; no other client writes it.
    value: i64,
    /// A key and the revision at which it was modified when this client last asked.
    known: (String, u64),
    /// What the two accounts had when this client last saw them.
    accounts: [Option<i64>; 2],
    record: Replay,
}

impl Client {
    fn roll(&mut self, below: u64) -> u64 {
        self.random = self.random.wrapping_mul(0x5851_F42D_4C95_7F2D).wrapping_add(0x1405_7B7E_F767_814F);
        (self.random >> 33) % below
    }

    fn now(&self) -> u64 {
        u64::try_from(self.shared.epoch.elapsed().as_nanos()).unwrap()
    }

    async fn run(mut self) -> Replay {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let first = self.roll(KEYS);
            let [one, two] = [first, (first + 1) % KEYS].map(|key| format!("r:{key}"));
            self.value += 1;
            let value = self.value;
            let bytes = || value.to_string().into();
            let text = |key: &str| Text::from(key);
            let both = vec![(one.clone(), Some(value)), (two.clone(), Some(value))];
            let (known, revision) = self.known.clone();
            let (options, expected) =
                (SetOptions::default(), |holds| (known.clone(), Saw::Modified(revision, holds)));
            match self.roll(9) {
                0 => {
                    let pairs = vec![(text(&one), bytes()), (text(&two), bytes())];
                    self.step(&Command::MSet { pairs }, |_| (vec![], both.clone())).await;
                }
                1 => {
                    let delete = Command::Del { keys: vec![text(&one), text(&two)] };
                    let deleted = vec![(one.clone(), None), (two.clone(), None)];
                    let exists =
                        |exists| vec![(one.clone(), Saw::Exists(exists)), (two.clone(), Saw::Exists(exists))];
                    self.step(&delete, |reply| match reply {
                        Reply::Count(0) => (exists(false), vec![]),
                        Reply::Count(1) => (vec![], deleted.clone()),
                        _ => (exists(true), deleted.clone()),
                    })
                    .await;
                }
                2 => {
                    let set = Command::SetIf { key: text(&known), revision, value: bytes(), options };
                    self.step(&set, |reply| match reply {
                        Reply::Bool(true) => (vec![expected(true)], vec![(known.clone(), Some(value))]),
                        _ => (vec![expected(false)], vec![]),
                    })
                    .await;
                }
                // There is nothing to delete at revision 0.
                3 if revision > 0 => {
                    let delete = Command::DelIf { key: text(&known), revision };
                    self.step(&delete, |reply| match reply {
                        Reply::Bool(true) => (vec![expected(true)], vec![(known.clone(), None)]),
                        _ => (vec![expected(false)], vec![]),
                    })
                    .await;
                }
                4 => self.transfer().await,
                3 | 5 | 6 => self.ask(&one).await,
                _ => {
                    let read = Command::MGet { keys: vec![text(&one), text(&two)] };
                    self.step(&read, |reply| {
                        let Reply::Strings(found) = reply else { panic!("{reply:?}") };
                        let values =
                            found.iter().map(|value| Saw::Value(value.as_ref().map(|value| number(value))));
                        ([&one, &two].into_iter().cloned().zip(values).collect(), vec![])
                    })
                    .await;
                }
            }
        }
        self.record
    }

    /// Asks for everything about a key.
    async fn ask(&mut self, key: &str) {
        let mut modified = 0;
        self.step(&Command::ShowKey { key: key.into() }, |reply| {
            let Reply::Entries(entries) = reply else {
                return (vec![(key.to_owned(), Saw::Value(None))], vec![]);
            };
            let entry = |name: &str| number(&entries.iter().find(|entry| entry.name == name).unwrap().value);
            modified = u64::try_from(entry("modified")).unwrap();
            let saw = [Saw::Value(Some(entry("value"))), Saw::Modified(modified, true)];
            (saw.map(|saw| (key.to_owned(), saw)).to_vec(), vec![])
        })
        .await;
        self.known = (key.to_owned(), modified);
    }

    /// Transfers something between two accounts, if both are still as this client knows them; otherwise reads them.
    async fn transfer(&mut self) {
        let amount = i64::try_from(self.roll(10)).unwrap();
        let held = self.accounts;
        let next = [held[0].unwrap_or(0) - amount, held[1].unwrap_or(0) + amount];
        let compare = |(key, held): (&str, Option<i64>)| Compare {
            key: key.into(),
            relation: Relation::Equal,
            operand: held.map_or(Operand::Exists(false), |held| Operand::Value(held.to_string().into())),
        };
        let transfer = Command::Txn {
            compares: ACCOUNTS.into_iter().zip(held).map(compare).collect(),
            then: ACCOUNTS
                .into_iter()
                .zip(next)
                .map(|(key, next)| set_command(key, next.to_string()))
                .collect(),
            otherwise: ACCOUNTS.into_iter().map(|key| Command::Get { key: key.into() }).collect(),
        };
        let named = |values: [Option<i64>; 2]| ACCOUNTS.map(str::to_owned).into_iter().zip(values);
        let mut accounts = held;
        self.step(&transfer, |reply| {
            let Reply::Exec(results) = reply else { panic!("{reply:?}") };
            let is_done = results[0] == Reply::Bool(true);
            accounts = if is_done {
                next.map(Some)
            } else {
                [1, 2]
                    .map(|at| if let Reply::Value(value) = &results[at] { Some(number(value)) } else { None })
            };
            assert_eq!(accounts.iter().flatten().sum::<i64>(), 0, "the sum of both accounts");
            let saw =
                named(if is_done { held } else { accounts }).map(|(key, value)| (key, Saw::Value(value)));
            (saw.collect(), if is_done { named(accounts).collect() } else { vec![] })
        })
        .await;
        self.accounts = accounts;
    }

    /// Sends a command and records what its answer says.
    async fn step(
        &mut self,
        command: &Command,
        observe: impl FnOnce(&Reply) -> (Vec<(String, Saw)>, Vec<(String, Option<i64>)>),
    ) {
        let invoked = self.now();
        let answer = self.cluster.call(command).await;
        let returned = self.now();
        let Ok(Ok(reply)) = answer else { panic!("{command:?}: {answer:?}") };
        self.shared.answered.fetch_add(1, Ordering::Relaxed);
        let (saw, wrote) = observe(&reply);
        let revision = self.cluster.revision();
        let is_read = matches!(command, Command::MGet { .. } | Command::ShowKey { .. });
        self.record.steps.push(Step { invoked, returned, revision, is_read, saw, wrote });
    }
}

fn number(value: &[u8]) -> i64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

/// The revision of each node, when all have applied the same.
fn revision_everywhere(cluster: &Cluster) -> u64 {
    cluster.await_caught_up(TIMEOUT).unwrap();
    let login = http::basic(DEFAULT_LOGIN.0, DEFAULT_LOGIN.1);
    let revision = |node| {
        let headers = [("authorization", &*login)];
        let answer =
            http::request(cluster.admin_address(node)?, "GET", "/v1/cluster/status", &headers, b"").ok()?;
        let answer: serde_json::Value = serde_json::from_slice(&answer.body).ok()?;
        let revision = &answer["status"]["revision"];
        revision.as_u64().or_else(|| revision.as_str()?.parse().ok())
    };
    wait::until("all nodes have one revision", || {
        let revisions: Vec<u64> = (0..cluster.len()).map(revision).collect::<Option<_>>()?;
        revisions.iter().all(|revision| *revision == revisions[0]).then_some(revisions[0])
    })
}

#[test]
fn revisions_explain_what_clients_saw() {
    let mut cluster = Cluster::start_with_proxies(3, &FAST_ELECTIONS);
    let connection = Config {
        credentials: Some(Credentials::new(DEFAULT_LOGIN.0, DEFAULT_LOGIN.1)),
        linearizable_reads: true,
        ..Config::default()
    };
    let seeds = cluster.addresses().iter().copied().map(Endpoint::from).collect();
    let config = ClusterConfig { deadline: TIMEOUT, ..ClusterConfig::new(seeds, connection) };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let shared =
        Arc::new(Shared { epoch: Instant::now(), stop: AtomicBool::new(false), answered: AtomicU64::new(0) });
    let clients: Vec<_> = (1..=CLIENTS)
        .map(|number| {
            let (config, shared) = (config.clone(), Arc::clone(&shared));
            runtime.spawn(async move {
                let mut cluster = client::Cluster::connect(config).await.unwrap();
                cluster.log_in().await.unwrap().unwrap();
                let (value, known) = (i64::try_from(number).unwrap() * 1_000_000_000, ("r:0".to_owned(), 0));
                Client {
                    cluster,
                    shared,
                    random: number,
                    value,
                    known,
                    accounts: [None; 2],
                    record: Replay::default(),
                }
                .run()
                .await
            })
        })
        .collect();
    let await_more = || await_count(&clients, &shared.answered, ANSWERS_BETWEEN);
    for _ in 0..rounds() {
        await_more();
        let leader = cluster.leader();
        cluster.kill(leader);
        await_more();
        cluster.start_node(leader).unwrap();
        cluster.await_caught_up(TIMEOUT).unwrap();
        let leader = cluster.leader();
        cluster.freeze(leader).unwrap();
        cluster.await_other_leader(leader, TIMEOUT).unwrap();
        await_more();
        cluster.thaw(leader).unwrap();
        cluster.await_caught_up(TIMEOUT).unwrap();
        // Clients still reach the old leader. It takes their writes and cannot commit them, or is cut off before it answers.
        for link in [Link::Drop, Link::Reset] {
            let leader = cluster.leader();
            cluster.network().isolate(leader, link);
            cluster.await_other_leader(leader, TIMEOUT).unwrap();
            await_more();
            cluster.network().heal();
            cluster.await_caught_up(TIMEOUT).unwrap();
            await_more();
        }
    }
    await_more();
    shared.stop.store(true, Ordering::Relaxed);
    let mut record = Replay::default();
    clients.into_iter().for_each(|client| record.merge(runtime.block_on(client).unwrap()));
    let judgement = record.judge();
    print!("revisions: {judgement}");
    assert!(judgement.is_right(), "{judgement}");

    // Nothing that replaces all keys makes them begin again, nor a node that gets everything from the leader.
    let mut last = revision_everywhere(&cluster);
    let Reply::Value(backup) = call(&cluster, &Command::Backup) else { panic!("no backup") };
    let restore = Command::Restore(Dump::Inline(Text::try_from(backup).unwrap()));
    for command in [Command::Clear, restore, set_command("after", "1")] {
        call(&cluster, &command);
        let next = revision_everywhere(&cluster);
        assert!(next > last, "{next} after {last}");
        last = next;
    }
    let follower = (cluster.leader() + 1) % 3;
    cluster.kill(follower);
    cluster.wipe(follower).unwrap();
    cluster.start_node(follower).unwrap();
    assert!(revision_everywhere(&cluster) >= last);
    assert_same_state(&cluster);
}
