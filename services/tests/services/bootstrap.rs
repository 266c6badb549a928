//! The configured administrator, over several starts.

use vaylix_services::Administrator;

use crate::support::{Server, required, root, run};

fn administrator(user: &'static str, password: &str) -> Administrator {
    Administrator { user: user.into(), password: password.into(), explicit: true }
}

#[test]
fn the_default_credentials_are_applied_on_the_first_start_only() {
    run(async |dir| {
        let server = Server::start(&dir, required(Administrator::default())).await;
        let mut main = server.login("vaylix", "vaylix").await;
        assert_eq!(main.line("alter user vaylix password changed-by-1").await, "OK");
        drop(main);
        let server = server.restart(required(Administrator::default())).await;
        assert!(server.connect().auth("vaylix", "vaylix").await.is_err());
        server.login("vaylix", "changed-by-1").await;
    });
}

#[test]
fn unchanged_credentials_never_undo_later_changes() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut main = server.login("root", "rootpw").await;
        main.check_replies(
            "> create user ops password abcdefghijk1
        OK
        > grant role admin to ops
        OK
        > alter user root password changed-by-1
        OK",
        )
        .await;
        drop(main);
        let server = server.restart(required(root(true))).await;
        assert!(server.connect().auth("root", "rootpw").await.is_err());
        let mut ops = server.login("ops", "abcdefghijk1").await;
        assert_eq!(ops.line("drop user root").await, "OK");
        drop(ops);
        let server = server.restart(required(root(true))).await;
        let mut ops = server.login("ops", "abcdefghijk1").await;
        assert_eq!(ops.line("show users").await, "ops=roles=admin disabled=false", "dropped stays dropped");
    });
}

#[test]
fn changed_credentials_are_applied_once_and_drop_no_user() {
    run(async |dir| {
        let server = Server::start(&dir, required(Administrator::default())).await;
        let mut main = server.login("vaylix", "vaylix").await;
        assert_eq!(main.line("create user bob password abcdefghijk1").await, "OK");
        drop(main);
        // Another name.
        let server = server.restart(required(administrator("root", "one"))).await;
        let mut main = server.login("root", "one").await;
        let users =
            "bob=roles= disabled=false, root=roles=admin disabled=false, vaylix=roles=admin disabled=false";
        assert_eq!(main.line("show users").await, users);
        assert!(server.connect().auth("vaylix", "vaylix").await.is_err());
        drop(main);
        // Another password.
        let server = server.restart(required(administrator("root", "two"))).await;
        assert!(server.connect().auth("root", "one").await.is_err());
        server.login("root", "two").await;
        // A user who exists is promoted only by a command.
        let server = server.restart(required(administrator("bob", "three"))).await;
        assert!(server.connect().auth("bob", "three").await.is_err());
        let mut main = server.login("root", "two").await;
        assert_eq!(main.line("show users").await, users);
        assert_eq!(main.line("grant role admin to bob").await, "OK");
        drop(main);
        let server = server.restart(required(administrator("bob", "three"))).await;
        let mut bob = server.login("bob", "three").await;
        let users = "bob=roles=admin disabled=false, root=roles=admin disabled=false, vaylix=roles=admin disabled=false";
        assert_eq!(bob.line("show users").await, users);
        // No explicit credentials: nothing changes.
        drop(bob);
        let server = server.restart(required(Administrator::default())).await;
        server.login("bob", "three").await;
        server.login("root", "two").await;
    });
}

#[test]
fn access_rules_survive_restarts_and_snapshots() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut main = server.login("root", "rootpw").await;
        server.user_with(&mut main, "bob", &[("read", "*")]).await;
        assert_eq!(main.line("save").await, "OK");
        assert_eq!(main.line("set k v").await, "OK");
        drop(main);
        let server = server.restart(required(root(true))).await;
        let mut bob = server.login("bob", "abcdefghijk1").await;
        bob.check_replies(
            "> get k\nv\n> show grants\nuser.bob.grant.000=role=bob-role read on *, user.bob.roles=bob-role",
        )
        .await;
    });
}

#[test]
fn a_retired_password_is_applied_only_by_the_server_that_has_retired_it() {
    run(async |dir| {
        let mut server = Server::start(&dir, required(administrator("root", "one"))).await;
        for password in ["two", "one", "three"] {
            server = server.restart(required(administrator("root", password))).await;
            server.login("root", password).await;
        }

        // Restored data comes without this file.
        std::fs::remove_file(server.node.data_dir().administrator()).unwrap();
        let server = server.restart(required(administrator("root", "two"))).await;
        assert!(server.connect().auth("root", "two").await.is_err());
        server.login("root", "three").await;

        let server = server.restart(required(administrator("root", "four"))).await;
        server.login("root", "four").await;
    });
}
