//! Logins that another node has checked.

use crate::support::{PEER, Server, required, root, run};

#[test]
fn a_forwarded_login_holds_as_long_as_the_user_has_the_same_password() {
    run(async |dir| {
        let server = Server::start(&dir, required(root(true))).await;
        let mut main = server.login("root", "rootpw").await;
        let bob = server.user_with(&mut main, "bob", &[("read", "k*")]).await;
        let forwarded = || server.gateway.forwarded_login(&bob.client).unwrap();
        let login = forwarded().unwrap();
        let client = server.gateway.client_from_forwarded(&login).unwrap();
        assert_eq!(client.identity().unwrap().user(), "bob");
        assert_eq!(login.peer, PEER);

        // The same password again has another hash: the leader may know of a change that the follower has not seen.
        for line in
            ["alter user bob password abcdefghijk1", "drop user bob", "create user bob password abcdefghijk1"]
        {
            assert_eq!(main.line(line).await, "OK", "{line}");
            let refusal = server.gateway.client_from_forwarded(&login).unwrap_err();
            assert_eq!(refusal.code, "SRV-007", "after {line}");
        }
        assert!(
            server.gateway.forwarded_login(&server.connect().client).unwrap().is_none(),
            "before a login"
        );
    });
}
