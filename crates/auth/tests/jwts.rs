//! JWTs against an issuer of the test's own.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use scatter_auth::{Auth, AuthSettings, Caller, Credentials, Mode, Need};
use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader, Write as _};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

fn encoded(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Good claims with these changed; null takes one out.
fn claims(changes: Value) -> Value {
    let mut all =
        json!({ "iss": "test", "aud": "scatter", "sub": "billing", "exp": now() + 3600, "groups": ["a", "b"] });
    all.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    all.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    all
}

fn unsigned(algorithm: &str, id: &str, claims: &Value) -> String {
    format!("{}.{}", encoded(json!({ "alg": algorithm, "kid": id }).to_string()), encoded(claims.to_string()))
}

fn signed(key: &Ed25519KeyPair, id: &str, claims: &Value) -> String {
    let text = unsigned("EdDSA", id, claims);
    format!("{text}.{}", encoded(key.sign(text.as_bytes())))
}

#[derive(Default)]
struct Served {
    /// `None` while the issuer is gone.
    keys: Option<Value>,
    asked: usize,
}

struct World {
    auth: Auth,
    served: Arc<Mutex<Served>>,
    key: Ed25519KeyPair,
}

impl World {
    async fn new() -> Self {
        let (listener, served) = (std::net::TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<Mutex<Served>>::default());
        let text = format!(
            "[issuer.own]\nissuer = \"test\"\nkeys = \"http://{}/keys\"\naudience = \"scatter\"\n\
             [role.a]\nread = [\"a\"]\n[role.b]\nread = [\"b\"]\n\
             [who.billing]\nroles = [\"a\"]\njwt = {{ issuer = \"own\", sub = \"billing\" }}\n\
             [who.group]\nroles = [\"b\"]\njwt = {{ issuer = \"own\", groups = \"b\" }}",
            listener.local_addr().unwrap()
        );
        let state = served.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                BufReader::new(&stream)
                    .lines()
                    .map_while(Result::ok)
                    .take_while(|line| !line.is_empty())
                    .for_each(drop);
                let mut state = state.lock();
                state.asked += 1;
                if let Some(keys) = &state.keys {
                    write!(stream, "HTTP/1.0 200 OK\r\n\r\n{keys}").unwrap();
                }
            }
        });
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let auth =
            Auth::load(&AuthSettings { mode: Mode::On, file: file.path().to_owned(), ..AuthSettings::default() });
        let world = Self { auth: auth.unwrap(), served, key: Ed25519KeyPair::generate().unwrap() };
        world.publish(&world.key, "1");
        world.auth.fetch_keys().await;
        world
    }

    fn publish(&self, key: &Ed25519KeyPair, id: &str) {
        let secret = json!({ "kty": "oct", "kid": "shared", "k": encoded([7; 64]) });
        let key = json!({ "kty": "OKP", "crv": "Ed25519", "kid": id, "x": encoded(key.public_key()) });
        self.served.lock().keys = Some(json!({ "keys": [{ "kty": "of the future" }, secret, key] }));
    }

    fn caller(&self, jwt: &str) -> Caller {
        self.auth.visit(None, None).caller(Credentials::One(format!("Bearer {jwt}").as_bytes()))
    }

    fn reads(&self, jwt: &str) -> bool {
        self.caller(jwt).allow(Need::Read(b"a")).is_ok()
    }

    async fn after(&self, seconds: u64) -> usize {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(seconds)).await;
        tokio::time::resume();
        self.auth.fetch_keys().await;
        self.served.lock().asked
    }
}

#[tokio::test]
async fn a_jwt_has_the_roles_of_all_entries_that_it_fits() {
    let world = World::new().await;
    for (changes, name, roles) in [
        (json!({}), "own:billing", json!(["a", "b"])),
        (json!({ "sub": "other", "aud": ["x", "scatter"] }), "own:other", json!(["b"])),
        (json!({ "sub": "other", "groups": ["ab"] }), "own:other", json!([])),
    ] {
        let told = world.caller(&signed(&world.key, "1", &claims(changes))).describe();
        assert_eq!((&told["name"], &told["roles"]), (&json!(name), &roles));
    }
}

#[tokio::test]
async fn bad_jwts_are_refused() {
    let world = World::new().await;
    let by_hmac = |id, secret: &[u8]| {
        let (text, key) = (
            unsigned("HS256", id, &claims(json!({}))),
            aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, secret),
        );
        format!("{text}.{}", encoded(aws_lc_rs::hmac::sign(&key, text.as_bytes())))
    };
    let mut bad = vec![
        signed(&Ed25519KeyPair::generate().unwrap(), "1", &claims(json!({}))),
        format!("{}.", unsigned("none", "1", &claims(json!({})))),
        by_hmac("1", world.key.public_key().as_ref()),
        by_hmac("shared", &[7; 64]),
    ];
    for changes in [
        json!({ "aud": null }),
        json!({ "aud": "other" }),
        json!({ "aud": 7 }),
        json!({ "aud": [] }),
        json!({ "iss": null }),
        json!({ "iss": "other" }),
        json!({ "sub": null }),
        json!({ "exp": null }),
        json!({ "exp": (now() + 3600).to_string() }),
        json!({ "exp": now() - 1 }),
        json!({ "exp": now() + 90_000 }),
        json!({ "iat": now() - 90_000 }),
        json!({ "iat": now() + 90_000, "exp": now() + 90_001 }),
        json!({ "nbf": now() + 600 }),
        json!({ "nbf": "later" }),
    ] {
        bad.push(signed(&world.key, "1", &claims(changes)));
    }
    for (number, jwt) in bad.iter().enumerate() {
        let refusal = world.caller(jwt).allow(Need::Name).expect_err(&number.to_string());
        assert!(!jwt.split('.').any(|part| !part.is_empty() && refusal.text.contains(part)), "{refusal}");
    }
}

#[tokio::test]
async fn unknown_keys_do_not_flood_the_issuer() {
    let (world, good) = (World::new().await, claims(json!({})));
    for number in 0..100_000 {
        assert!(!world.reads(&format!("{}.AAAA", unsigned("EdDSA", &format!("key-{number}"), &good))));
        if number % 1000 == 0 {
            assert!(world.reads(&signed(&world.key, "1", &claims(json!({ "jti": number })))));
        }
    }
    let asked = world.after(30).await;
    for _ in 0..100 {
        world.reads(&format!("{}.AAAA", unsigned("EdDSA", "another", &good)));
        world.auth.fetch_keys().await;
    }
    assert_eq!((asked, world.served.lock().asked), (2, 2));
}

#[tokio::test]
async fn keys_stay_while_the_issuer_is_gone_and_go_when_they_are_replaced() {
    let (world, next) = (World::new().await, Ed25519KeyPair::generate().unwrap());
    let (old, new) = (signed(&world.key, "1", &claims(json!({}))), signed(&next, "2", &claims(json!({}))));
    let open = world.caller(&old);
    assert_eq!(world.after(200).await, 1);
    world.served.lock().keys = None;
    assert_eq!((world.after(100).await, world.auth.issuer_faults().len()), (2, 1));
    assert!(world.reads(&old) && !world.reads(&new));
    world.publish(&next, "2");
    assert_eq!((world.after(30).await, world.auth.issuer_faults().len()), (3, 0));
    assert!(!world.reads(&old) && world.reads(&new));
    assert!(open.loses(Need::Read(b"a")).await.text.contains("key that is not known"));
}

#[tokio::test]
async fn a_stream_ends_with_its_jwt() {
    let world = World::new().await;
    let caller = world.caller(&signed(&world.key, "1", &claims(json!({ "exp": now() + 2 }))));
    assert!(caller.loses(Need::Read(b"a")).await.text.contains("ended at"));
}

#[tokio::test]
async fn forgeries_from_one_address_keep_no_other_out() {
    let world = World::new().await;
    let forged = format!("Bearer {}", signed(&Ed25519KeyPair::generate().unwrap(), "1", &claims(json!({}))));
    let mut stranger = world.auth.visit(None, Some([192, 0, 2, 1].into()));
    for number in 0..10_000 {
        assert!(stranger.caller(Credentials::One(forged.as_bytes())).allow(Need::Name).is_err());
        assert!(number % 100 != 0 || world.reads(&signed(&world.key, "1", &claims(json!({ "jti": number })))));
    }
}
