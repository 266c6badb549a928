//! What a login costs and counts, while the hasher or an earlier attempt keeps it waiting.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use vaylix_consensus::{Config, Node};
use vaylix_gateway::tests::{
    TOKEN_LOGIN_BURST, audit_log, begin_attempt, call, close_hasher, connection, pause_hasher, settings,
};
use vaylix_gateway::{Administrator, Authentication, Caller, Gateway, Listener, Settings, errors};
use vaylix_proto::{Command, Credential, api_token};
use vaylix_tls::CertifiedUser;

use crate::TokenRequest;

const PATIENCE: Duration = Duration::from_secs(60);
const PASSWORD: &str = "Correct-Horse-7";

#[tokio::test]
async fn every_listener_uses_the_cache_and_an_abandoned_guess_counts() {
    let dir = tempfile::tempdir().unwrap();
    let services = open_with_one_attempt(dir.path()).await;
    let gateway = &services.gateway;
    let peer = connection(1).peer;
    let log_in = async |password: &str| {
        let client = gateway.new_client(Listener::ControlPlane.connection(1, peer));
        let mut caller = Caller::new(gateway.clone(), client, [1; 16]);
        caller.log_in("vaylix", password).await.map_err(|error| error.reply.code.to_string())
    };
    log_in("vaylix").await.unwrap();

    let paused = pause_hasher(gateway).await;
    assert_eq!(timeout(PATIENCE, log_in("vaylix")).await, Ok(Ok(())));
    timeout(Duration::from_millis(100), log_in("guess")).await.unwrap_err();
    drop(paused);
    assert_eq!(timeout(PATIENCE, log_in("vaylix")).await, Ok(Err("SRV-031".to_owned())));
}

async fn open_with_one_attempt(dir: &std::path::Path) -> Arc<crate::Services> {
    open_with_attempts(dir, 1).await
}

async fn open_with_attempts(dir: &std::path::Path, failures_max: u32) -> Arc<crate::Services> {
    let node = Node::start(Config::new(dir)).await.unwrap();
    let authentication =
        Authentication::Required { administrator: Administrator::default(), accepts_well_known: true };
    let mut settings = Settings { authentication, ..settings(&node, dir) };
    settings.lockout.failures_max = failures_max;
    crate::Services::open(node, settings).await.unwrap()
}

fn caller(gateway: &Gateway, listener: Listener) -> Caller {
    Caller::new(gateway.clone(), gateway.new_client(listener.connection(1, connection(1).peer)), [1; 16])
}

async fn administer(gateway: &Gateway, command: Command) {
    let mut administrator = caller(gateway, Listener::DataPlane);
    administrator.log_in("vaylix", "vaylix").await.unwrap();
    administrator.run(command).await.unwrap();
}

/// The code of the refusal, or `OK`.
async fn outcome(caller: &mut Caller, user: &str, password: &str) -> String {
    let result = timeout(PATIENCE, caller.log_in(user, password)).await.unwrap();
    result.map_or_else(|error| error.reply.code.to_string(), |()| "OK".to_owned())
}

async fn on_new_connection(gateway: &Gateway, user: &str, password: &str) -> String {
    outcome(&mut caller(gateway, Listener::DataPlane), user, password).await
}

#[tokio::test]
async fn a_repeated_password_counts_once_and_is_hashed_once_whether_its_user_exists_or_not() {
    let dir = tempfile::tempdir().unwrap();
    let services = open_with_attempts(dir.path(), 2).await;
    let gateway = &services.gateway;

    for user in ["vaylix", "ghost"] {
        let log_in = |password| on_new_connection(gateway, user, password);
        let concurrent = tokio::join!(log_in("outdated"), log_in("outdated"), log_in("outdated"));
        assert_eq!(<[String; 3]>::from(concurrent), ["SRV-008"; 3], "{user}");

        let paused = pause_hasher(gateway).await;
        for listener in [Listener::DataPlane, Listener::ControlPlane, Listener::Etcd] {
            assert_eq!(outcome(&mut caller(gateway, listener), user, "outdated").await, "SRV-008");
        }
        drop(paused);

        assert_eq!(log_in("another guess").await, "SRV-008", "{user}");
        assert_eq!(log_in("outdated").await, "SRV-031", "{user}");
    }
}

#[tokio::test]
async fn repeats_on_one_connection_count() {
    let dir = tempfile::tempdir().unwrap();
    let services = open_with_attempts(dir.path(), 2).await;
    let gateway = &services.gateway;
    assert_eq!(on_new_connection(gateway, "ann", "outdated").await, "SRV-008");

    let mut ann = caller(gateway, Listener::DataPlane);
    let steps =
        [("vaylix", "SRV-008"), ("outdated", "SRV-008"), ("outdated", "SRV-008"), ("outdated", "SRV-031")];
    for (password, expected) in steps {
        assert_eq!(outcome(&mut ann, "ann", password).await, expected);
    }
}

#[tokio::test]
async fn one_outdated_password_on_many_hosts_locks_out_none_of_them() {
    let dir = tempfile::tempdir().unwrap();
    let services = open_with_attempts(dir.path(), 2).await;
    let gateway = &services.gateway;
    let log_in = async |host: u8, password| {
        let client = gateway.new_client(Listener::DataPlane.connection(1, ([192, 0, 2, host], 1).into()));
        outcome(&mut Caller::new(gateway.clone(), client, [1; 16]), "vaylix", password).await
    };
    for (password, expected) in [("outdated", "SRV-008"), ("vaylix", "OK")] {
        for host in 1..=10 {
            assert_eq!(log_in(host, password).await, expected, "{host}");
        }
    }
}

#[tokio::test]
async fn a_refused_password_works_as_soon_as_the_user_has_it() {
    const OTHER: &str = "Another-Horse-8";
    let dir = tempfile::tempdir().unwrap();
    let services = open_with_attempts(dir.path(), 5).await;
    let gateway = &services.gateway;
    let create = |password: &str| Command::CreateUser { user: "ann".into(), password: password.into() };
    let alter = |password: &str| Command::AlterUserPassword { user: "ann".into(), password: password.into() };
    assert_eq!(on_new_connection(gateway, "ann", PASSWORD).await, "SRV-008");

    for (change, expected) in [
        (create(PASSWORD), ["OK", "SRV-008"]),
        (alter(OTHER), ["SRV-008", "OK"]),
        (alter(PASSWORD), ["OK", "SRV-008"]),
        (Command::DropUser { user: "ann".into() }, ["SRV-008", "SRV-008"]),
        (create(OTHER), ["SRV-008", "OK"]),
    ] {
        administer(gateway, change).await;
        for (password, expected) in [PASSWORD, OTHER].into_iter().zip(expected) {
            assert_eq!(on_new_connection(gateway, "ann", password).await, expected, "{password}");
        }
    }
}

#[tokio::test]
async fn a_node_that_cannot_confirm_its_rules_refuses_only_the_default_password_for_good() {
    let dir = tempfile::tempdir().unwrap();
    let services = open_with_attempts(dir.path(), 2).await;
    let gateway = &services.gateway;
    let by_certificate = async || {
        let user = CertifiedUser { name: "ghost", fingerprint: "00", not_before_ms: 0 };
        let client = gateway.client_from_certificate(connection(1), [1; 16], user, true).await;
        client.unwrap_err().code
    };
    assert_eq!(by_certificate().await, "SRV-008");
    gateway.node.clone().shutdown().await.unwrap();

    assert_eq!(by_certificate().await, "SRV-005");
    assert_eq!(on_new_connection(gateway, "ghost", "vaylix").await, "SRV-008");
    for user in ["vaylix", "ghost"] {
        for password in ["new", "new", "new", "another guess"] {
            let refusal = caller(gateway, Listener::DataPlane).log_in(user, password).await.unwrap_err();
            assert_eq!(refusal.reply, errors::password_unconfirmed(), "{user}");
        }
        assert_eq!(on_new_connection(gateway, user, "new").await, "SRV-031", "{user}");
    }
}

#[tokio::test]
async fn an_etcd_login_succeeds_if_its_user_is_created_while_it_waits() {
    let dir = tempfile::tempdir().unwrap();
    let services = open_with_one_attempt(dir.path()).await;
    let gateway = &services.gateway;
    let key = crate::TokenKey::random().unwrap();
    let mut ann = caller(gateway, Listener::Etcd);

    let earlier_attempt = begin_attempt(gateway, "ann").await;
    let mut login = services.etcd.sign_in(&mut ann, &key, "ann", PASSWORD);
    timeout(Duration::ZERO, &mut login).await.unwrap_err();
    administer(gateway, Command::CreateUser { user: "ann".into(), password: PASSWORD.into() }).await;
    drop(earlier_attempt);

    let token = timeout(PATIENCE, login).await.unwrap().unwrap().unwrap();
    let last = crate::etcd::LastToken::default();
    let client = services.etcd.client_from_signed(connection(2), [2; 16], &key, &token, &last).await.unwrap();
    assert_eq!(client.identity().unwrap().user(), "ann");
}

#[tokio::test]
async fn a_guess_counts_against_a_password_that_is_set_while_it_waits() {
    let dir = tempfile::tempdir().unwrap();
    let services = open_with_one_attempt(dir.path()).await;
    let gateway = &services.gateway;
    let log_in = async |password: &str| {
        let mut ann = caller(gateway, Listener::ControlPlane);
        ann.log_in("ann", password).await.map_err(|error| error.reply.code.to_string())
    };

    let earlier_attempt = begin_attempt(gateway, "ann").await;
    let mut guess = Box::pin(log_in("guess"));
    timeout(Duration::ZERO, &mut guess).await.unwrap_err();
    administer(gateway, Command::CreateUser { user: "ann".into(), password: PASSWORD.into() }).await;
    drop(earlier_attempt);

    assert_eq!(timeout(PATIENCE, guess).await, Ok(Err("SRV-008".to_owned())));
    assert_eq!(timeout(PATIENCE, log_in(PASSWORD)).await, Ok(Err("SRV-031".to_owned())));
}

#[tokio::test]
async fn a_login_gets_its_token_unless_its_password_has_changed() {
    let dir = tempfile::tempdir().unwrap();
    let services = open_with_one_attempt(dir.path()).await;
    let gateway = &services.gateway;
    administer(gateway, Command::CreateUser { user: "ann".into(), password: PASSWORD.into() }).await;
    let mut ann = caller(gateway, Listener::ControlPlane);
    ann.log_in("ann", PASSWORD).await.unwrap();

    administer(gateway, Command::CreateRole { role: "unrelated".into() }).await;
    let token = Credential::parse(gateway.issue_token(ann.client(), false).unwrap().text);
    assert_eq!(gateway.check_token(&token).unwrap().user(), "ann");

    let change = Command::AlterUserPassword { user: "ann".into(), password: "Another-Horse-8".into() };
    administer(gateway, change).await;
    assert_eq!(gateway.check_token(&token).unwrap_err().code, "SRV-007");
    assert_eq!(gateway.issue_token(ann.client(), false).err(), Some(errors::contended()));
}

#[tokio::test]
async fn a_login_gets_no_token_after_its_api_token_is_revoked() {
    let dir = tempfile::tempdir().unwrap();
    let services = open_with_one_attempt(dir.path()).await;
    let gateway = &services.gateway;
    let mut administrator = caller(gateway, Listener::ControlPlane);
    administrator.log_in("vaylix", "vaylix").await.unwrap();
    let request = TokenRequest { user: "vaylix".into(), name: String::new(), ttl_ms: None };
    let api_token = services.users.create_token(&mut administrator, request).await.unwrap();
    let mut bearer = caller(gateway, Listener::ControlPlane);
    bearer.log_in("vaylix", api_token.text.expose()).await.unwrap();
    assert!(gateway.issue_token(bearer.client(), false).is_ok());

    services.users.revoke_token(&mut administrator, api_token.view.id).await.unwrap().unwrap();
    assert_eq!(gateway.issue_token(bearer.client(), false).err(), Some(errors::contended()));
}

#[tokio::test]
async fn tokens_cost_no_hash_cause_no_lockout_and_do_not_flood_the_audit_log() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(Config::new(dir.path())).await.unwrap();
    let administrator = Administrator::default();
    let authentication = Authentication::Required { administrator, accepts_well_known: true };
    let settings = Settings { authentication, ..settings(&node, dir.path()) };
    let services = crate::Services::open(node, settings).await.unwrap();
    let gateway = services.gateway.clone();
    let client = || gateway.new_client(connection(1));
    let mut caller = Caller::new(gateway.clone(), client(), [1; 16]);
    caller.log_in("vaylix", "vaylix").await.unwrap();
    let request = TokenRequest { user: "vaylix".into(), name: String::new(), ttl_ms: None };
    let valid = services.users.create_token(&mut caller, request.clone()).await.unwrap();
    let revoked = services.users.create_token(&mut caller, request).await.unwrap();
    services.users.revoke_token(&mut caller, revoked.view.id).await.unwrap().unwrap();
    let forged = api_token::compose(&valid.view.id, &"0".repeat(64));

    close_hasher(&gateway);
    let log_in = async |user: &str, password: &str| {
        let auth = Command::Auth { user: user.into(), password: password.into() };
        call(&gateway, &mut client(), auth).await.map(drop).map_err(|refusal| refusal.code.to_string())
    };
    assert_eq!(log_in("vaylix", "other").await, Err("SRV-005".into()), "a password needs the hasher");
    let audit = audit_log(&gateway);
    while audit.suppressed() == 0 {
        for (user, token) in
            [("vaylix", revoked.text.expose()), ("vaylix", &forged), ("al", valid.text.expose())]
        {
            assert_eq!(log_in(user, token).await, Err("SRV-008".into()));
        }
    }
    let refused = audit.suppressed();
    let mut logins = 0;
    while audit.suppressed() == refused {
        assert_eq!(log_in("vaylix", valid.text.expose()).await, Ok(()));
        logins += 1;
    }
    assert!(logins > TOKEN_LOGIN_BURST, "refused logins hide no valid one: {logins}");
}
