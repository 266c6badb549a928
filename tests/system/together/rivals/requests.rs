//! The requests of the user `shop`, and the keys that they work on.

use anyhow::Result;
use serde_json::{Value, json};
use vaylix_proto::{Command, Opcode};

use super::{create_team, operate};
use crate::clients::{Client, Credential, parse_commands, with_base64};
use crate::excuses;

pub(super) enum Request {
    /// One command, or those from `multi` to `exec`.
    Commands(Vec<Command>),
    /// A command without arguments, whether it needs some or not.
    Opcode(Opcode),
    /// A watch of the data plane, until it has the keys that match.
    Watch(String),
    /// Verb, path and body for the control plane.
    Method(&'static str, String, String),
    /// The path of an event stream of the control plane.
    Events(String),
    /// Path and body for etcd's API.
    Call(&'static str, String),
    /// Path, messages and number of results of a stream of etcd's API.
    Stream(&'static str, String, usize),
    /// `SET` or `SET/FLAG`, and the body for OFREP.
    Evaluation(String, String),
    /// A method of flagd's sync protocol, and a set.
    Sync(&'static str, String),
}

/// Where the cost of a request comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    /// From its bytes and those of its answer, which the thread of its connection reads and writes. That thread
    /// also goes through the keys of a watch, in short steps.
    Bytes,
    /// From the keys or rules that it goes through.
    Long,
}

/// A kind of request that has a size.
pub(super) struct Kind {
    pub(super) name: &'static str,
    pub(super) work: Work,
    pub(super) make: fn(Size) -> Request,
}

#[derive(Clone, Copy)]
pub(super) struct Size {
    /// Names the folder of the keys, and the set of the flags.
    name: &'static str,
    keys: usize,
    /// The part of a limit that a request uses.
    tenths: usize,
}

impl Size {
    pub(super) fn both(keys: usize) -> [Self; 2] {
        [Self { name: "small", keys, tenths: 1 }, Self { name: "large", keys: 10 * keys, tenths: 10 }]
    }

    fn of(self, limit: usize) -> usize {
        limit * self.tenths / 10
    }

    fn folder(self) -> String {
        format!("shop/{}/keys/", self.name)
    }

    fn key(self, number: usize) -> String {
        format!("{}{number:06}/{}", self.folder(), "a".repeat(60))
    }

    /// Matches no key of the folder, after a long search in each.
    fn pattern(self) -> String {
        format!("{}*{}b*", self.folder(), "a?".repeat(20))
    }

    /// The folder as a range of etcd's API.
    fn range(self) -> String {
        format!(r#""key":<{}>,"range_end":<shop/{}/keys0>"#, self.folder(), self.name)
    }

    fn value(self) -> String {
        "v".repeat(self.of(250_000))
    }

    /// Words for a part of `limit` items.
    fn each(self, limit: usize, separator: &str, item: impl Fn(usize) -> String) -> String {
        (0..self.of(limit)).map(item).collect::<Vec<_>>().join(separator)
    }
}

/// Writes the keys and flags of both sizes, and returns the login of their user.
pub(super) fn prepare(admin: &mut Client, sizes: &[Size]) -> Result<Credential> {
    for &size in sizes {
        let name = size.name;
        let pairs: Vec<_> = (0..size.keys).map(|number| (size.key(number).into(), "1".into())).collect();
        for pairs in pairs.chunks(250) {
            admin.command(Command::MSet { pairs: pairs.to_vec() })?;
        }
        admin.command(parse_commands(&format!("set shop/{name}/value {}", size.value()))?.remove(0))?;
        operate(admin, &format!(r#"POST /v1/prefixes {{"prefix":"shop/{name}/files/"}}"#))?;
        operate(admin, &format!(r#"POST /v1/prefixes {{"prefix":"shop/{name}/flags/","flags":"{name}"}}"#))?;
        let costly = json!({ "map": [vec![0; size.of(150)], { "max": vec![1; 1000] }] });
        let entry = |flag: String, rule: Value| {
            let variants = json!({ "on": true, "off": false });
            let targeting = json!({ "if": [rule, "on", "off"] });
            let text = json!({ "state": "ENABLED", "variants": variants, "defaultVariant": "off", "targeting": targeting });
            json!({ "key": format!("shop/{name}/flags/{flag}"), "text": text.to_string() })
        };
        let plain = (0..size.of(300)).map(|number| entry(format!("f{number}"), json!({ "var": "team" })));
        let entries: Vec<_> = plain.chain([entry("costly".into(), costly)]).collect();
        operate(admin, &format!("POST /v1/apply {}", json!({ "entries": entries })))?;
    }
    create_team(admin, "shop")
}

fn line(text: &str) -> Request {
    Request::Commands(parse_commands(text).expect("the line is a command"))
}

fn get(path: String) -> Request {
    Request::Method("GET", path, String::new())
}

fn post(path: &str, body: String) -> Request {
    Request::Method("POST", path.to_owned(), body)
}

fn call(path: &'static str, body: &str) -> Request {
    Request::Call(path, with_base64(body))
}

fn plan(size: Size, more: &str) -> Request {
    let name = size.name;
    let entries = size.each(size.keys.min(10_000) / 5, ",", |number| {
        format!(r#"{{"key":"shop/{name}/files/{number}","text":"1"}}"#)
    });
    post("/v1/apply", format!(r#"{{"prefix":"shop/{name}/files/","entries":[{entries}]{more}}}"#))
}

/// The kinds of requests whose cost depends on a size. They run in this order.
pub(super) fn sized() -> Vec<Kind> {
    let bytes = |name, make| Kind { name, work: Work::Bytes, make };
    let long = |name, make| Kind { name, work: Work::Long, make };
    vec![
        long("SCAN", |size| line(&format!("scan 0 match {} count 65535", size.pattern()))),
        long("RANGE that counts", |size| line(&format!("range {} count", size.pattern()))),
        long("DELRANGE", |size| line(&format!("delrange {}", size.pattern()))),
        long("MULTI of scans", |size| {
            line(&format!(
                "multi; {0}; {0}; exec",
                format_args!("scan 0 match {} count 65535", size.pattern())
            ))
        }),
        bytes("WATCH of few keys among many", |size| Request::Watch(size.pattern())),
        bytes("RANGE of keys", |size| {
            line(&format!("range {}* keys limit {}", size.folder(), size.of(10_000)))
        }),
        bytes("WATCH of all keys", |size| Request::Watch(format!("{}*", size.folder()))),
        bytes("SET", |size| line(&format!("set shop/{}/value {}", size.name, size.value()))),
        bytes("GET", |size| line(&format!("get shop/{}/value", size.name))),
        bytes("MGET", |size| line(&format!("mget {}", size.each(30, " ", |_| "shop/large/value".into())))),
        bytes("MSET", |size| {
            line(&format!("mset {}", size.each(250, " ", |at| format!("{} 1", size.key(at)))))
        }),
        bytes("DEL", |size| line(&format!("del {}", size.each(250, " ", |at| format!("shop/none/{at}"))))),
        bytes("TXN", |size| {
            line(&format!("txn; {}", size.each(1000, "; ", |at| format!("incr {}", size.key(at)))))
        }),
        bytes("TXN that copies values", |size| {
            line(&format!("txn; {}", size.each(100, "; ", |_| "expire shop/large/value 86400".into())))
        }),
        bytes("MULTI of values", |size| {
            let steps = size.each(20, "; ", |_| format!("set shop/large/value {}", "v".repeat(250_000)));
            line(&format!("multi; {steps}; exec"))
        }),
        long("a search of the control plane", |size| {
            get(format!("/v1/keys?glob={}", size.pattern().replace('?', "%3F")))
        }),
        long("a deletion of the control plane", |size| {
            let path = format!("/v1/keys?glob={}", size.pattern().replace('?', "%3F"));
            Request::Method("DELETE", path, String::new())
        }),
        long("a list of the control plane", |size| {
            get(format!("/v1/keys?prefix={}&values&details&pageSize={}", size.folder(), size.of(1000)))
        }),
        long("a value of the control plane", |size| get(format!("/v1/keys/shop/{}/value", size.name))),
        bytes("a put of the control plane", |size| {
            let body = json!({ "text": size.value() }).to_string();
            Request::Method("PUT", format!("/v1/keys/shop/{}/value", size.name), body)
        }),
        bytes("a transaction of the control plane", |size| {
            let steps = size.each(1000, ",", |at| format!(r#"{{"increment":"{}"}}"#, size.key(at)));
            post("/v1/txn", format!(r#"{{"then":[{steps}]}}"#))
        }),
        long("a plan", |size| plan(size, r#","validateOnly":true"#)),
        long("an apply", |size| plan(size, "")),
        long("a plan that prunes", |size| {
            post(
                "/v1/apply",
                format!(r#"{{"prefix":"{}0000","prune":true,"validateOnly":true}}"#, size.folder()),
            )
        }),
        long("the history", |size| {
            get(format!("/v1/history?prefix=shop/{}/files/&pageSize=1000", size.name))
        }),
        bytes("a watch of the control plane", |size| {
            Request::Events(format!("/v1/watch?pattern={}*", size.folder()))
        }),
        long("a list of flags", |size| get(format!("/v1/flags?set={}&pageSize=1000", size.name))),
        long("a switch of a flag", |size| {
            post("/v1/flags/switch", format!(r#"{{"set":"{}","name":"f0","variant":"on"}}"#, size.name))
        }),
        long("an evaluation of the control plane", |size| {
            post("/v1/flags/evaluate", format!(r#"{{"set":"{}","name":"costly"}}"#, size.name))
        }),
        long("a Range that counts", |size| {
            call("kv/range", &format!(r#"{{{},"count_only":true}}"#, size.range()))
        }),
        long("a Range that sorts", |size| {
            call(
                "kv/range",
                &format!(r#"{{{},"limit":1,"sort_order":"DESCEND","sort_target":"VALUE"}}"#, size.range()),
            )
        }),
        bytes("a Range of all keys", |size| call("kv/range", &format!("{{{}}}", size.range()))),
        bytes("a RangeStream of all keys", |size| {
            Request::Stream("kv/rangestream", with_base64(&format!("{{{}}}", size.range())), 1)
        }),
        bytes("a Put", |size| {
            call("kv/put", &format!(r#"{{"key":<shop/put>,"value":<{}>}}"#, size.value().repeat(4)))
        }),
        long("a Txn that compares ranges", |size| {
            let compare =
                format!(r#"{{{},"target":"VERSION","result":"GREATER","version":0}}"#, size.range());
            let put = r#"{"request_put":{"key":<shop/put>}}"#;
            call("kv/txn", &format!(r#"{{"compare":[{compare},{compare},{compare}],"success":[{put}]}}"#))
        }),
        bytes("a Txn of puts", |size| {
            let puts = size.each(120, ",", |at| {
                format!(r#"{{"request_put":{{"key":<{}>,"value":<1>}}}}"#, size.key(at))
            });
            call("kv/txn", &format!(r#"{{"success":[{puts}]}}"#))
        }),
        bytes("a stream of watches", |size| {
            let create = |at| format!(r#"{{"create_request":{{"key":<{}>}}}}"#, size.key(at));
            Request::Stream("watch", with_base64(&size.each(1000, "", create)), size.of(1000))
        }),
        bytes("a stream of renewals", |size| {
            Request::Stream("lease/keepalive", size.each(200, "", |_| r#"{"ID":1}"#.into()), size.of(200))
        }),
        long("an evaluation by OFREP", |size| {
            Request::Evaluation(format!("{}/costly", size.name), String::new())
        }),
        long("all evaluations by OFREP", |size| {
            let context = size.each(1000, ",", |at| format!(r#""p{at}":1"#));
            Request::Evaluation(size.name.into(), format!(r#"{{"context":{{{context}}}}}"#))
        }),
        long("FetchAllFlags", |size| {
            Request::Sync("/flagd.sync.v1.FlagSyncService/FetchAllFlags", size.name.into())
        }),
        long("SyncFlags", |size| Request::Sync("/flagd.sync.v1.FlagSyncService/SyncFlags", size.name.into())),
    ]
}

/// One request of each row of the product's tables, so that a new one cannot be forgotten. Many are refused:
/// `shop` is no administrator.
pub(super) fn all_others() -> Result<Vec<Request>> {
    let mut requests: Vec<_> = Opcode::ALL.iter().map(|opcode| Request::Opcode(*opcode)).collect();
    for example in include_str!("../../data/commands.txt").lines() {
        let Some(example) = example.strip_prefix("> ").or_else(|| example.strip_prefix("# > ")) else {
            continue;
        };
        // The lines of a transaction are no commands. The key of the others moves to where `shop` may write.
        let example = example.replace(" city", " shop/city").replace(" visit", " shop/visit");
        requests.extend(parse_commands(&example).map(Request::Commands));
    }
    for (verb, path, _) in excuses::methods() {
        let parts = path.split('/').map(|part| if part.starts_with('{') { "shop%2Fcity" } else { part });
        let body = if ["POST", "PUT"].contains(&verb) { "{}" } else { "" };
        requests.push(Request::Method(
            verb,
            format!("/{}", parts.collect::<Vec<_>>().join("/")),
            body.into(),
        ));
    }
    requests.extend(
        ["/v1/events", "/v1/events/members", "/v1/audit/tail"].map(|path| Request::Events(path.into())),
    );
    requests.extend(["/metrics", "/v1/openapi.json", "/"].map(|path| get(path.into())));
    for path in excuses::calls() {
        // These streams never end by themselves.
        let is_endless = ["watch", "election/observe"].contains(&path);
        requests.push(if is_endless { Request::Stream(path, "{}".into(), 0) } else { call(path, "{}") });
    }
    Ok(requests)
}
