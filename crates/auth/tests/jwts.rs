//! Tests JWT authentication against a mock issuer.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use scatter_auth::{Auth, AuthSettings, Caller, Credentials, Mode, Need, RejectionKind};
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

/// Returns valid claims with `changes` applied. A null value removes a claim.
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
    with_header(key, json!({ "alg": "EdDSA", "kid": id }), claims)
}

fn with_header(key: &Ed25519KeyPair, header: Value, claims: &Value) -> String {
    let text = format!("{}.{}", encoded(header.to_string()), encoded(claims.to_string()));
    format!("{text}.{}", encoded(key.sign(text.as_bytes())))
}

#[derive(Default)]
struct Served {
    /// The JWK set to serve, or `None` to simulate an outage.
    keys: Option<Value>,
    asked: usize,
}

struct World {
    auth: Auth,
    served: Arc<Mutex<Served>>,
    key: Ed25519KeyPair,
    file: tempfile::NamedTempFile,
}

impl World {
    async fn new() -> Self {
        let world = Self::without_keys();
        world.publish(&world.key, "1");
        world.auth.fetch_keys().await;
        world
    }

    fn without_keys() -> Self {
        let (listener, served) = (std::net::TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<Mutex<Served>>::default());
        let text = format!(
            "[issuer.own]\nissuer = \"test\"\nkeys = \"http://{}/keys\"\naudience = \"scatter\"\n\
             [role.a]\nread = [\"a\"]\n[role.b]\nread = [\"b\"]\n\
             [who.billing]\nroles = [\"a\"]\njwt = {{ issuer = \"own\", sub = \"billing\" }}\n\
             [who.scope]\nroles = [\"a\"]\njwt = {{ issuer = \"own\", scope = \"kv\" }}\n\
             [who.scp]\nroles = [\"a\"]\njwt = {{ issuer = \"own\", scp = [\"x\", \"y\"] }}\n\
             [who.whole]\nroles = [\"a\"]\njwt = {{ issuer = \"own\", scope = \"x y\" }}\n\
             [who.group]\nroles = [\"b\"]\njwt = {{ issuer = \"own\", groups = \"b\" }}",
            listener.local_addr().unwrap()
        );
        let state = served.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
                assert!(head.iter().any(|line| line.starts_with("user-agent: scatter/")), "{head:?}");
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
        Self { auth: auth.unwrap(), served, key: Ed25519KeyPair::generate().unwrap(), file }
    }

    fn publish(&self, key: &Ed25519KeyPair, id: &str) {
        let secret = json!({ "kty": "oct", "kid": "shared", "k": encoded([7; 64]) });
        let key = json!({ "kty": "OKP", "crv": "Ed25519", "kid": id, "x": encoded(key.public_key()) });
        self.served.lock().keys = Some(json!({ "keys": [{ "kty": "of the future" }, secret, key] }));
    }

    fn caller(&self, jwt: &str) -> Caller {
        self.auth.connection(None, None).caller(Credentials::One(format!("Bearer {jwt}").as_bytes()))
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
        (json!({ "sub": "other", "groups": "a b" }), "own:other", json!([])),
        (json!({ "sub": "other", "scope": "openid kv" }), "own:other", json!(["b", "a"])),
        (json!({ "sub": "other", "scope": "x y" }), "own:other", json!(["b", "a"])),
        (json!({ "sub": "other", "scp": "y z x" }), "own:other", json!(["b", "a"])),
        (json!({ "sub": "other", "scope": "openid kv2", "scp": "x z" }), "own:other", json!(["b"])),
        // Tokens of Azure managed identities have these timestamps.
        (json!({ "iat": now() - 300, "exp": now() + 86_400 }), "own:billing", json!(["a", "b"])),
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
        with_header(&world.key, json!({ "alg": "EdDSA", "crit": ["x"], "x": 1 }), &claims(json!({}))),
        with_header(&world.key, json!({ "alg": "EdDSA", "b64": false }), &claims(json!({}))),
        with_header(&world.key, json!({ "alg": "ES256" }), &claims(json!({}))),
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
        json!({ "exp": now() + 93_600 }),
        json!({ "iat": now() - 90_000 }),
        json!({ "iat": now() + 93_600, "exp": now() + 93_601 }),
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
    assert_eq!((world.after(100).await, world.auth.issuer_errors().len()), (2, 1));
    assert!(world.reads(&old) && !world.reads(&new));
    world.publish(&next, "2");
    assert_eq!((world.after(30).await, world.auth.issuer_errors().len()), (3, 0));
    assert!(!world.reads(&old) && world.reads(&new));
    assert!(open.loses(Need::Read(b"a")).await.text.contains("key that is not known"));
}

#[tokio::test]
async fn a_stream_ends_with_its_jwt() {
    let world = World::new().await;
    let caller = world.caller(&signed(&world.key, "1", &claims(json!({ "exp": now() + 2 }))));
    assert!(caller.loses(Need::Read(b"a")).await.text.contains("expired at"));
}

#[tokio::test]
async fn forgeries_from_one_address_keep_no_other_out() {
    let world = World::new().await;
    let forged = format!("Bearer {}", signed(&Ed25519KeyPair::generate().unwrap(), "1", &claims(json!({}))));
    let mut stranger = world.auth.connection(None, Some([192, 0, 2, 1].into()));
    for number in 0..10_000 {
        assert!(stranger.caller(Credentials::One(forged.as_bytes())).allow(Need::Name).is_err());
        assert!(number % 100 != 0 || world.reads(&signed(&world.key, "1", &claims(json!({ "jti": number })))));
    }
}

#[tokio::test]
async fn an_issuer_without_keys_is_retried_quickly_and_its_jwts_are_not_finally_refused() {
    let world = World::without_keys();
    let jwt = |issuer| signed(&world.key, "1", &claims(json!({ "iss": issuer })));
    let refusal = |issuer| world.caller(&jwt(issuer)).allow(Need::Name).unwrap_err().kind;
    for (seconds, attempts) in [0, 1, 2, 4, 8].into_iter().zip(1..) {
        assert_eq!(world.after(seconds).await, attempts);
    }
    assert_eq!([refusal("test"), refusal("other")], [RefusalKind::Unavailable, RefusalKind::Unauthenticated]);
    assert!(world.auth.issuers_ready().is_err());
    world.publish(&world.key, "1");
    world.after(8).await;
    assert!(world.reads(&jwt("test")) && world.auth.issuers_ready().is_ok());

    // Replace the issuer with one that fails. The server stays ready, and streams of the removed issuer's users end.
    let open = world.caller(&jwt("test"));
    let missing = world.file.path().join("missing");
    let text = format!("[who.a]\n[issuer.new]\nkubernetes = true\naudience = \"a\"\naccount = {missing:?}");
    std::fs::write(&world.file, text).unwrap();
    world.auth.reload().unwrap();
    world.auth.fetch_keys().await;
    assert_eq!(world.auth.issuers_ready(), Ok(()));
    assert_eq!(open.loses(Need::Read(b"a")).await.kind, RefusalKind::Unavailable);
}

#[tokio::test]
async fn keys_may_share_an_id_and_have_sign_bytes_and_padding() {
    let (world, random, claims) = (World::without_keys(), SystemRandom::new(), claims(json!({})));
    let rsa = RsaKeyPair::generate(aws_lc_rs::rsa::KeySize::Rsa2048).unwrap();
    let curves = [(); 2].map(|()| EcdsaKeyPair::generate(&signature::ECDSA_P256_SHA256_FIXED_SIGNING).unwrap());
    let padded = |bytes: &[u8]| STANDARD.encode([&[0], bytes].concat());
    // In PKCS#1 the modulus follows two DER headers and a sign byte.
    let modulus = &rsa.public_key().as_ref()[9..][..256];
    let mut keys = vec![json!({ "kty": "RSA", "kid": "1", "n": padded(modulus), "e": "AQAB" })];
    let (text, mut proof) = (unsigned("RS256", "1", &claims), [0; 256]);
    rsa.sign(&signature::RSA_PKCS1_SHA256, &random, text.as_bytes(), &mut proof).unwrap();
    let mut jwts = vec![format!("{text}.{}", encoded(proof))];
    for key in curves {
        let ((x, y), text) = (key.public_key().as_ref()[1..].split_at(32), unsigned("ES256", "1", &claims));
        keys.push(json!({ "kty": "EC", "crv": "P-256", "kid": "1", "x": padded(x), "y": encoded(y) }));
        jwts.push(format!("{text}.{}", encoded(key.sign(&random, text.as_bytes()).unwrap())));
    }
    world.served.lock().keys = Some(json!({ "keys": keys }));
    world.auth.fetch_keys().await;
    assert_eq!(jwts.iter().map(|jwt| world.reads(jwt)).collect::<Vec<_>>(), [true; 3]);
}

#[tokio::test]
async fn a_key_limits_its_purpose_and_algorithm() {
    for (member, value, is_accepted) in [
        ("key_ops", json!(["verify"]), true),
        ("key_ops", json!(["encrypt"]), false),
        ("use", json!("enc"), false),
        ("alg", json!("Ed25519"), true),
        ("alg", json!("EdDSA"), true),
        ("alg", json!("RS256"), false),
    ] {
        let world = World::without_keys();
        let key = json!({ "kty": "OKP", "crv": "Ed25519", "x": encoded(world.key.public_key()), member: value });
        world.served.lock().keys = Some(json!({ "keys": [key] }));
        world.auth.fetch_keys().await;
        for name in ["EdDSA", "Ed25519"] {
            let jwt = with_header(&world.key, json!({ "alg": name }), &claims(json!({})));
            assert_eq!(world.reads(&jwt), is_accepted, "{name}: {key}");
        }
    }
}
