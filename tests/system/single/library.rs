//! The calls of the Rust client against a real server, over TLS.

use std::time::Duration;

use tokio::task::JoinSet;
use vaylix_client::protocol::Command;
use vaylix_client::{Client, Error, ErrorKind, Event, Options, Page, Value, Watch, key};
use vaylix_testkit::Server;
use vaylix_testkit::process::TIMEOUT;
use vaylix_testkit::wire::DEFAULT_LOGIN;

use crate::tls_support::Site;

/// Runs `calls` with a client that trusts the server.
fn with_client(calls: impl AsyncFnOnce(Client) -> Result<(), Error>) {
    let site = Site::new();
    let server = site.start(&[]);
    let url = format!("vaylixs://{}?ca_cert={}", server.address(), site.path("ca.pem"));
    let (user, password) = DEFAULT_LOGIN;
    let options = Options::new(&url).unwrap().login(user, password).timeout(TIMEOUT);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async { calls(options.connect().await?).await }).unwrap();
}

#[test]
fn values_are_written_under_conditions() {
    with_client(async |db| {
        assert_eq!(db.get("city").await?, None);
        db.set("city", "Rome").await?;
        assert_eq!(db.get("city").await?.unwrap(), "Rome");
        assert!(!db.set("city", "Oslo").if_absent().await?);
        assert!(!db.set("town", "Oslo").if_present().await?);
        assert!(db.set("city", "Oslo").if_version(1).await?);
        assert_eq!(db.set("city", "Paris").returning_previous().await?.unwrap(), "Oslo");

        let entry = db.entry("city").await?.unwrap();
        assert_eq!((entry.key(), entry.version(), entry.ttl()), ("city", 3, None));
        assert!(entry.created() < entry.revision());
        assert!(db.set("city", "Lyon").if_revision(entry.revision()).await?);
        assert!(!db.set("city", "Bonn").if_revision(entry.revision()).await?);
        assert!(db.set("new", "1").if_revision(0).await?);
        assert!(db.compare_and_set("city", "Lyon", "Bonn").await?);
        assert!(!db.compare_and_set("city", "Lyon", "Rome").await?);
        assert!(!db.compare_and_set("missing", "", "Rome").await?);

        db.set("city", "Bonn").ttl(Duration::from_secs(600)).await?;
        db.set("city", "Kiel").keep_ttl().await?;
        let ttl = db.entry("city").await?.unwrap().ttl().unwrap();
        assert!(ttl > Duration::from_secs(300) && ttl <= Duration::from_secs(600), "{ttl:?}");
        assert_eq!(db.take("city").await?.unwrap(), "Kiel");
        assert_eq!((db.delete("city").await?, db.delete("new").await?), (false, true));
        assert_eq!((db.increment("n").await?, db.decrement("n").await?), (1, 0));
        Ok(())
    });
}

#[test]
fn transactions_happen_as_a_whole() {
    with_client(async |db| {
        db.set("stock", 4).await?;
        let sell = || {
            let sale = db.txn().when(key("stock").value_is(4)).when(key("order").is_absent());
            let sale = sale.then(key("stock").decrement()).then(key("order").set("open"));
            sale.otherwise(key("stock").get())
        };
        let first = sell().await?;
        assert_eq!((first.succeeded(), first.number(0), first.value(1)), (true, Some(3), None));
        let second = sell().await?;
        assert_eq!((second.succeeded(), second.value(0)), (false, Some(Value::from(3))));
        let failing = db.txn().then(key("stock").increment()).then(key("order").increment()).await;
        assert_eq!(failing.unwrap_err().code(), "ENG-015");
        assert_eq!(db.get("stock").await?.unwrap(), "3");
        Ok(())
    });
}

#[test]
fn many_keys_are_read_in_pages_and_deleted_by_prefix() {
    with_client(async |db| {
        let keys: Vec<_> = (0..250).map(|number| format!("app/{number:03}")).collect();
        db.set_many(keys.iter().map(|key| (key, key))).await?;
        db.set("apple", 1).await?;
        let mut range = db.range("app/").page_size(100);
        let mut found = Vec::new();
        while let Some(entry) = range.next().await? {
            assert_eq!(entry.value(), entry.key());
            found.push(entry.key().to_owned());
        }
        assert_eq!(found, keys);
        assert_eq!(db.range("app/").page_size(7).keys().await?, keys);
        assert_eq!(db.range("app/").after("app/247").all().await?.len(), 2);
        assert_eq!(db.range_matching("app/??0").count().await?, 25);
        let Some(Page { entries, revision }) = db.range("apple").next_page().await? else { panic!("a page") };
        assert_eq!(entries[0].revision(), revision);
        let values = db.get_many(["app/001", "none"]).await?;
        assert_eq!(values, [Some(Value::from("app/001")), None]);
        assert_eq!(db.delete_prefix("app/").await?, 250);
        assert_eq!(db.range("").keys().await?, ["apple"]);
        for refused in ["", "a*", "a?"] {
            assert_eq!(db.delete_prefix(refused).await.unwrap_err().kind(), ErrorKind::Invalid, "{refused}");
        }
        assert_eq!(db.range("").count().await?, 1);
        Ok(())
    });
}

/// More in both directions than the buffers of the sockets hold: neither side may wait for the other.
#[test]
fn tasks_exchange_large_values_at_once() {
    with_client(async |db| {
        let mut tasks = JoinSet::new();
        for task in 0..64_u8 {
            let db = db.clone();
            tasks.spawn(async move {
                let value = vec![task; 250_000];
                for _ in 0..4 {
                    db.set(format!("large/{task}"), value.as_slice()).returning_previous().await?;
                    assert_eq!(db.get(format!("large/{task}")).await?.unwrap(), *value);
                }
                Ok::<_, Error>(())
            });
        }
        tasks.join_all().await.into_iter().collect()
    });
}

#[test]
fn errors_say_what_to_do() {
    with_client(async |db| {
        let long = db.set("k".repeat(2000), 1).await.unwrap_err();
        assert_eq!((long.kind(), long.code()), (ErrorKind::Invalid, "SRV-013"));
        let multi = db.call(Command::Multi).await.unwrap_err();
        assert_eq!(multi.kind(), ErrorKind::Invalid, "{multi}");
        db.call(Command::MaintenanceOn).await?;
        assert_eq!(db.set("a", 1).await.unwrap_err().kind(), ErrorKind::Unavailable);
        db.call(Command::MaintenanceOff).await?;
        db.set("a", 1).await
    });
    let plain = Server::start(&[]).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let db = vaylix_client::connect(&format!("vaylix://{}", plain.address())).await.unwrap();
        let error = db.get("a").await.unwrap_err();
        assert_eq!((error.kind(), error.code()), (ErrorKind::Denied, "SRV-007"));
        let wrong = format!("vaylix://vaylix:wrong@{}", plain.address());
        assert_eq!(vaylix_client::connect(&wrong).await.unwrap_err().kind(), ErrorKind::Denied);
    });
}

#[test]
fn a_certificate_that_is_not_trusted_ends_the_first_attempt() {
    let site = Site::new();
    let server = site.start(&[]);
    let (user, password) = DEFAULT_LOGIN;
    let options = Options::new(&format!("vaylixs://{}", server.address())).unwrap().login(user, password);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let connecting = options.timeout(TIMEOUT * 60).connect();
        let error = tokio::time::timeout(TIMEOUT, connecting).await.expect("no repetition").unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
        if error.to_string().contains("no usable certificate authority on this system") {
            return vaylix_testkit::skip::report("this system has no certificate authorities");
        }
        assert!(error.to_string().contains("?ca_cert="), "{error}");
    });
}

#[test]
fn a_program_that_blocks_the_client_learns_that_its_lease_is_lost() {
    let server = Server::start(&[]).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let db =
            vaylix_client::connect(&format!("vaylix://vaylix:vaylix@{}", server.address())).await.unwrap();
        let lock = db.lock("job").ttl(Duration::from_secs(3)).await.unwrap();
        // Nothing renews the lease meanwhile: this thread is the runtime's only one.
        vaylix_testkit::wait::until("the lease is lost", || lock.lease().is_lost().then_some(()));
        assert_eq!(lock.during(async { "a step" }).await, None);
    });
}

/// The next changes of a watch, as their keys.
async fn changes(watch: &mut Watch, count: usize) -> Result<Vec<String>, Error> {
    let mut keys = Vec::new();
    while keys.len() < count {
        match tokio::time::timeout(TIMEOUT, watch.next()).await.unwrap()? {
            Event::Changed(change) => keys.push(change.key),
            other => panic!("{other:?}"),
        }
    }
    Ok(keys)
}

#[test]
fn a_watch_that_is_not_read_holds_up_no_other_and_misses_nothing() {
    with_client(async |db| {
        let (mut idle, mut busy) = (db.watch("large/"), db.watch("small/"));
        assert_eq!((idle.next().await?, busy.next().await?), (Event::Synced, Event::Synced));
        // More than the client keeps for one watch.
        let keys: Vec<_> = (0..30).map(|number| format!("large/{number}")).collect();
        for key in &keys {
            db.set(key, vec![7; 200_000]).await?;
            db.set("small/a", key.as_str()).await?;
            assert_eq!(changes(&mut busy, 1).await?, ["small/a"]);
        }
        assert_eq!(changes(&mut idle, keys.len()).await?, keys);

        // Alone on the connection, it makes the server wait.
        drop(busy);
        for key in &keys {
            db.set(key, vec![8; 200_000]).await?;
        }
        assert_eq!(changes(&mut idle, keys.len()).await?, keys);
        Ok(())
    });
}

#[test]
fn a_lock_is_given_back_while_its_lease_lives_on() {
    with_client(async |db| {
        let lock = db.lock("job").ttl(Duration::from_secs(600)).await?;
        let lease = lock.lease().clone();
        drop(lock);
        let next = tokio::time::timeout(TIMEOUT, db.lock("job")).await.unwrap()?;
        assert_ne!(next.lease().id(), lease.id());
        db.set("worker", "1").lease(&lease).await
    });
}

#[test]
fn a_lock_that_is_dropped_as_the_runtime_ends_is_given_back() {
    let server = Server::start(&[]).unwrap();
    let (user, password) = DEFAULT_LOGIN;
    let options = Options::new(&format!("vaylix://{user}:{password}@{}", server.address())).unwrap();
    // Each round waits for the lock of the one before.
    for _ in 0..3 {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let db = options.clone().timeout(TIMEOUT).connect().await.unwrap();
            let lock = db.lock("job").ttl(Duration::from_secs(600));
            drop(tokio::time::timeout(TIMEOUT, lock).await.unwrap().unwrap());
        });
    }
}
