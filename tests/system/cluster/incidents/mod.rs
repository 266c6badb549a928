//! `vaylixctl top` leads to the cause of an incident in at most two commands, while other applications work quietly.

mod floods;
mod nodes;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use serde_json::json;
use vaylix_proto::Command;
use vaylix_testkit::etcd::Etcd;
use vaylix_testkit::wire::Connection;
use vaylix_testkit::{Server, control};

use crate::support::{Cluster, TIMEOUT};

const APPLICATIONS: [&str; 10] =
    ["alerts", "billing", "cart", "dns", "edge", "fraud", "gateway", "jobs", "kube", "search"];

/// A quiet application reads and writes once in this time.
const QUIET_INTERVAL: Duration = Duration::from_millis(500);

const LISTENERS: [&str; 4] = ["--etcd-port", "0", "--flags-port", "0"];

/// A user who may read, write and evaluate the keys under the own name.
struct Application {
    name: &'static str,
    token: String,
}

impl Application {
    fn create(server: &Server, name: &'static str) -> Self {
        let grant = |permission| json!({ "permission": permission, "pattern": format!("{name}/*") });
        let request = json!({ "name": name, "grants": (["read", "write", "evaluate"].map(grant)) });
        let (status, answer) = control::call(server, "POST", "/v1/applications", &request.to_string());
        assert_eq!(status, 200, "{answer}");
        Self { name, token: answer["token"].as_str().unwrap().to_owned() }
    }

    fn connect(&self, server: &Server) -> Connection {
        let mut connection = Connection::open_to_watch(server.address(), TIMEOUT).unwrap();
        let login = Command::Auth { user: self.name.into(), password: self.token.as_str().into() };
        connection.call(&login).unwrap().unwrap();
        connection
    }

    fn etcd(&self, server: &Server) -> Etcd {
        Etcd::new(server, &self.token)
    }

    fn quiet_work(&self, server: &Server) -> Work {
        let mut connection = self.connect(server);
        let etcd = self.etcd(server);
        let key = format!("{}/settings", self.name);
        Box::new(move || {
            connection.call(&Command::Get { key: key.as_str().into() }).unwrap().unwrap();
            etcd.put(key.as_bytes(), "quiet").unwrap();
            thread::sleep(QUIET_INTERVAL);
        })
    }
}

/// One round of a client.
type Work = Box<dyn FnMut() + Send>;

/// Runs `observe` while each client repeats its work. It begins when all have completed a round.
fn during<T>(clients: Vec<Work>, observe: impl FnOnce() -> T) -> T {
    struct SetOnDrop<'a>(&'a AtomicBool);
    impl Drop for SetOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        let _end = SetOnDrop(is_over);
        // Nothing is sent: the channel closes when each client has dropped its sender.
        let (starting, all_started) = mpsc::channel::<()>();
        for mut work in clients {
            let starting = starting.clone();
            scope.spawn(move || {
                work();
                drop(starting);
                while !is_over.load(Ordering::Relaxed) {
                    work();
                }
            });
        }
        drop(starting);
        all_started.recv().unwrap_err();
        observe()
    })
}

/// Runs `stage` while ten applications, spread over the nodes, work quietly.
fn with_applications(cluster: &Cluster, stage: impl FnOnce(&[Application])) {
    let leader = cluster.server(cluster.leader()).unwrap();
    let applications = APPLICATIONS.map(|name| Application::create(leader, name));
    cluster.await_caught_up(TIMEOUT).unwrap();
    let work = |(at, application): (usize, &Application)| {
        application.quiet_work(cluster.server(at % cluster.len()).unwrap())
    };
    during(applications.iter().enumerate().map(work).collect(), || stage(&applications));
}

/// The cells under a heading of the output, from top to bottom. The output must be ASCII.
#[track_caller]
fn column<'a>(output: &'a str, head: &str) -> Vec<&'a str> {
    let has_head =
        |table: &&str| table.lines().next().is_some_and(|heads| heads.split(' ').any(|word| word == head));
    let table = output.split("\n\n").find(has_head).unwrap_or_else(|| panic!("no {head} in\n{output}"));
    let (heads, rows) = table.split_once('\n').unwrap_or((table, ""));
    let start = format!(" {heads} ").find(&format!(" {head} ")).unwrap();
    let cell = |row: &'a str| row.get(start..).unwrap_or_default().split("  ").next().unwrap();
    rows.lines().map(cell).collect()
}
