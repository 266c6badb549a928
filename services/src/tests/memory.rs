//! The commands of the gateway and of the services at the memory limit.

use vaylix_consensus::{Config, Node};
use vaylix_gateway::Caller;
use vaylix_gateway::tests::{call, connection, set_memory_full, settings};
use vaylix_proto::text::{Line, parse_line};
use vaylix_proto::{Code, Command, Reply};

fn command(line: &str) -> Command {
    match parse_line(line) {
        Ok(Line::Command(command)) => command,
        other => panic!("{line}: {other:?}"),
    }
}

#[tokio::test]
async fn at_the_limit_nothing_grows_and_everything_else_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(Config::new(dir.path())).await.unwrap();
    let services = crate::Services::open(node.clone(), settings(&node, dir.path())).await.unwrap();
    let gateway = &services.gateway;
    let mut client = gateway.new_client(connection(1));
    let lines = "mset a 1 b 1 c 1 d 1 e 1\nexpire a 100\nexpire b 100\nbackup to all.json";
    for line in lines.lines() {
        call(gateway, &mut client, command(line)).await.unwrap();
    }
    set_memory_full(gateway, true);
    let refused = "set a 2\nset new 1 ex 1\nmset a 2\nincr a\ndecr new\nrestore {}\nrestore from all.json\nrestore check from all.json";
    for line in refused.lines() {
        let refusal = call(gateway, &mut client, command(line)).await.unwrap_err();
        assert_eq!(refusal.known_code(), Some(Code::MemoryLimitReached), "{line}");
    }
    let allowed = "get a\nexpire a 200\nexpire c 100\npersist a\ngetex b ex 200\ngetex b persist\nrename c f\n\
                   getdel e\ndelif d lock f 1\ndelif d revision 1\ndel a b\nbackup to more.json\nbackup verify from all.json\nsave\nmaintenance on\n\
                   maintenance off\nauth any body\nclear";
    for line in allowed.lines() {
        let answer = call(gateway, &mut client, command(line)).await;
        assert!(answer.is_ok(), "{line}: {answer:?}");
    }
    let health = call(gateway, &mut client, command("health")).await.unwrap();
    let Reply::Entries(entries) = health else { panic!("{health:?}") };
    let field = |name: &str| entries.iter().find(|entry| entry.name == name).unwrap().value.clone();
    assert_eq!((&*field("memory"), &*field("ready")), (&b"full"[..], &b"true"[..]));

    let refused = services
        .backups
        .upload(
            &mut Caller::new(gateway.clone(), client, [1; 16]),
            "new.json".into(),
            crate::IfExists::Refuse,
        )
        .await;
    assert_eq!(refused.unwrap_err().reply.known_code(), Some(Code::MemoryLimitReached));
    gateway.close().await;
    node.shutdown().await.unwrap();
}
