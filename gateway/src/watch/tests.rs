//! What a write costs the watches, in steps. Each test runs on one thread.

use std::time::Instant;

use vaylix_proto::Opcode;
use vaylix_proto::watch::WatchOptions;

use super::*;
use crate::request::admission::{Admission, SessionState};
use crate::tests::{call, connection, open, take_costs};

#[tokio::test]
async fn a_write_costs_only_the_matching_watches_of_a_connection() {
    const WATCHES: u16 = 1000;
    let dir = tempfile::tempdir().unwrap();
    let (_node, gateway) = open(dir.path(), 0).await;
    let mut client = gateway.new_client(connection(1));
    call(&gateway, &mut client, Command::Incr { key: "first".into() }).await.unwrap();
    let mut watches = gateway.watches(&client);
    let id_of = |number: u16| u128::from(number).to_be_bytes();
    for number in 0..WATCHES {
        let pattern = format!("{number}/{}", ["key", "*", "k?y"][usize::from(number % 3)]).into();
        let watch = Command::Watch { pattern, after: None, options: WatchOptions::default() };
        let context = client.context(id_of(number), Some(Opcode::Watch), Instant::now()).unwrap();
        let Admission::Run(admitted) = gateway.admit(&mut client, SessionState::default(), watch, context)
        else {
            panic!("the watch was refused")
        };
        watches.execute(admitted).await.complete().unwrap();
        assert!(matches!(watches.next_frame(1 << 20).await.content, Ok(Push::Synced { .. })));
    }
    assert!(watches.next(1 << 20).is_none());
    take_costs(&gateway).await;

    for number in (0..WATCHES).step_by(100) {
        call(&gateway, &mut client, Command::Incr { key: format!("{number}/key").into() }).await.unwrap();
        let frame = watches.next_frame(1 << 20).await;
        assert!(frame.id == id_of(number) && matches!(frame.content, Ok(Push::Changes { .. })));
    }
    let costs = take_costs(&gateway).await;
    assert!(costs.examined < 1000 && costs.turns <= 30 && costs.events_read <= 20, "{costs:?}");
    gateway.close().await;
}
