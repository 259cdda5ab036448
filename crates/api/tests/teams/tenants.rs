//! Tests that users, and the tenants of one subject, share neither idempotency keys nor sessions.

use super::{Server, put};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use scatter_auth::Mode;
use serde_json::{Value, json};
use std::time::{Duration, UNIX_EPOCH};

/// The tenants `a` and `b` fill a placeholder, and `c` and `d` select entries with fixed prefixes. All may write
/// `shared/`, but not read it.
const TENANTS: &str = "
role.team = { own = ['t-{tenant}/'], write = ['shared/'] }
role.c = { own = ['c/'], write = ['shared/'] }
role.d = { own = ['d/'], write = ['shared/'] }
who.teams = { roles = ['team'], jwt = { issuer = 'own' } }
who.c = { roles = ['c'], jwt = { issuer = 'own', unit = 'c' } }
who.d = { roles = ['d'], jwt = { issuer = 'own', unit = 'd' } }
who.admins = { roles = ['operator'], jwt = { issuer = 'own', admin = true } }
";

const ONCE: [(&str, &str); 1] = [("idempotency-key", "order-17")];

struct Issuer(Ed25519KeyPair);

impl Issuer {
    async fn start(entries: &str) -> (Self, Server) {
        let (key, server) = (Ed25519KeyPair::generate().unwrap(), Server::new(Mode::On, ""));
        let public = json!({ "kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(key.public_key()) });
        std::fs::write(server.directory.path().join("keys.json"), json!({ "keys": [public] }).to_string()).unwrap();
        Self::configure(&server, entries).await;
        (Self(key), server)
    }

    async fn configure(server: &Server, entries: &str) {
        let keys = server.directory.path().join("keys.json");
        server.reload(&format!("issuer.own = {{ issuer = 'test', audience = 'scatter', keys = {keys:?} }}\n{entries}"));
        server.auth.fetch_keys().await;
    }

    /// Returns a JWT of the subject `deployer`.
    fn token(&self, mut claims: Value) -> String {
        claims["exp"] = (UNIX_EPOCH.elapsed().unwrap().as_secs() + 3600).into();
        (claims["iss"], claims["aud"], claims["sub"]) = ("test".into(), "scatter".into(), "deployer".into());
        let text = [json!({ "alg": "EdDSA" }), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(self.0.sign(text.as_bytes())))
    }
}

async fn create(server: &Server, token: &str) -> String {
    server.respond(token, "POST /v1/sessions", &[], "").await.1["id"].as_str().unwrap().to_owned()
}

/// Returns whether `token` lists the session, and the statuses of a read, a renewal, two bindings and an end.
async fn use_session(server: &Server, token: &str, id: &str, key: &str) -> (bool, Vec<u16>) {
    let is_listed = server.respond(token, "GET /v1/sessions", &[], "").await.1.to_string().contains(id);
    let bind = json!({ "then": [{ "op": "put", "key": key, "value": "", "session": id }] }).to_string();
    let mut statuses = Vec::new();
    for (line, body) in [
        (format!("GET /v1/sessions/{id}"), ""),
        (format!("PUT /v1/sessions/{id}"), ""),
        (format!("PUT /v1/kv/{key}?session={id}"), ""),
        ("POST /v1/txn".to_owned(), &bind),
        (format!("DELETE /v1/sessions/{id}"), ""),
    ] {
        statuses.push(server.respond(token, &line, &[], body).await.0);
    }
    (is_listed, statuses)
}

#[tokio::test]
async fn a_session_looks_absent_to_the_other_tenants_of_its_subject() {
    let (issuer, server) = Issuer::start(TENANTS).await;
    let tenants = [json!({ "tenant": "a" }), json!({ "tenant": "b" }), json!({ "unit": "c" }), json!({ "unit": "d" })];
    let tokens = tenants.map(|claims| issuer.token(claims));
    for own in &tokens {
        let id = create(&server, own).await;
        for other in tokens.iter().filter(|other| *other != own) {
            assert_eq!(use_session(&server, other, &id, "shared/k").await, (false, vec![404; 5]));
        }
        assert_eq!(use_session(&server, own, &id, "shared/k").await, (true, vec![200, 200, 201, 200, 204]));
    }
}

#[tokio::test]
async fn a_session_without_a_tenant_stays_with_the_tenant_of_its_keys() {
    let entries = "role.all.write = ['*']\nwho.all = { roles = ['all'], jwt = { issuer = 'own' } }";
    let (issuer, server) = Issuer::start(entries).await;
    let [a, b] = ["a", "b"].map(|tenant| issuer.token(json!({ "tenant": tenant })));
    let id = create(&server, &a).await;
    assert_eq!(server.respond(&a, &format!("PUT /v1/kv/t-a/lock?session={id}"), &[], "").await.0, 201);
    Issuer::configure(&server, TENANTS).await;
    assert_eq!(use_session(&server, &b, &id, "t-b/k").await, (false, vec![404; 5]));
    assert_eq!(use_session(&server, &a, &id, "t-a/k").await, (true, vec![200, 200, 201, 200, 204]));
}

#[tokio::test]
async fn an_operator_who_ends_a_session_of_another_tenant_is_audited() {
    let (issuer, server) = Issuer::start(TENANTS).await;
    let path = format!("/v1/sessions/{}", create(&server, &issuer.token(json!({ "tenant": "a" }))).await);
    let operator = issuer.token(json!({ "tenant": "b", "admin": true }));
    assert_eq!(server.respond(&operator, &format!("GET {path}"), &[], "").await.1["tenant"], "tenant=a");
    assert_eq!(server.respond(&operator, &format!("DELETE {path}"), &[], "").await.0, 204);
    assert_eq!(Vec::from_iter(server.audited("session_delete").iter().map(|line| &line["team"])), ["t-b/"]);
}

#[tokio::test]
async fn each_user_and_tenant_has_its_own_idempotency_keys() {
    let (issuer, server) = Issuer::start(TENANTS).await;
    let txn = json!({ "then": [put("shared/t")] }).to_string();
    let requests = [
        ("PUT /v1/kv/shared/a", ""),
        ("PUT /v1/kv/shared/m?meta=m", ""),
        ("PUT /v1/kv/shared/t?wait=1s", ""),
        ("POST /v1/txn", &txn),
    ];
    let version = async || server.respond("root", "POST /v1/txn", &[], &txn).await.1["version"].as_u64().unwrap();
    // The second round has refreshed tokens, and only repeats the first.
    for (round, expected) in [(1, 4), (2, 0)] {
        let tokens = ["a", "b"].map(|tenant| issuer.token(json!({ "tenant": tenant, "jti": round })));
        for user in ["root", &tokens[0], &tokens[1]] {
            let before = version().await;
            for (line, body) in requests {
                let headers =
                    Vec::from_iter(ONCE.into_iter().chain(line.contains("wait").then_some(("if-match", "*"))));
                assert!(server.respond(user, line, &headers, body).await.0 < 300, "{line}");
            }
            assert_eq!(version().await - before - 1, expected, "round {round}");
        }
    }
    assert_eq!(server.respond("root", "PUT /v1/kv/shared/a", &ONCE, "other").await.0, 422);
}

#[tokio::test(start_paused = true)]
async fn a_retry_finds_a_shared_record_but_a_guess_learns_nothing() {
    let entries = "role.blind.write = ['*']\n";
    let line = scatter_auth::token::line(&super::token_of("blind"), 1 << 36);
    let server = Server::new(Mode::On, &format!("{entries}who.blind = {{ roles = ['blind'], tokens = ['{line}'] }}"));
    let earlier = Server::with_memory(Mode::Off, "", server.memory.clone());
    for at in [&earlier, &server] {
        assert_eq!(at.respond("root", "POST /v1/kv/n?add=1", &ONCE, "").await, (200, json!(1)));
        assert_eq!(at.respond("root", "PUT /v1/kv/pin", &ONCE, "4").await.0, 201);
    }
    for guess in ["3", "4"] {
        let (_, problem) = server.respond("blind", "PUT /v1/kv/pin", &ONCE, guess).await;
        assert_eq!([&problem["outcome"], &problem["retryable"]], [&json!("unknown"), &json!(false)]);
    }
    tokio::time::sleep(Duration::from_secs(15 * 60)).await;
    assert_eq!(server.respond("blind", "PUT /v1/kv/pin", &ONCE, "3").await.0, 200);
}
