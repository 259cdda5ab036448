//! Certificate-based authorization on the peer port, tested with a raw protocol client.

use super::{add_user, admin, gateway, reload};
use scatter_client::session::SessionError;
use scatter_client::txn::{Op, Txn, TxnError};
use scatter_client::{Client, ClientConfig};
use scatter_core::codec::Encode as _;
use scatter_core::command::{Command, Condition, Operation, Write};
use scatter_core::cut::{CutAction, CutCommand, CutCursor, CutId};
use scatter_core::ring::{Key, Position};
use scatter_core::scan::{PageLimits, Scan};
use scatter_core::session::{ListSessions, Lookup, SessionCommand, SessionId, SessionRef};
use scatter_core::txn::{
    Action, Branch, Commit, Decision, Part, Prepare, ReadPart, ReadPurpose, Step, StepKind, TxnCommand, TxnId,
    TxnRequest, Vote,
};
use scatter_core::types::{ClientId, GroupId, NodeId, Slot, Version};
use scatter_core::usage::{PartitionQuery, Prefix, Purpose, RecordQuery, UsageQuery};
use scatter_core::wait::{Ask, Until};
use scatter_core::watch::{HistoryRequest, Poll, Query, Subscription};
use scatter_e2e::cluster::{Cluster, get_with_retries, put_with_retries};
use scatter_e2e::http::{self, Credentials, Request};
use scatter_e2e::secure::{CLUSTER, Security};
use scatter_e2e::wait;
use scatter_tls::{Mode, Tls, TlsSettings, issue};
use scatter_wire::{
    AdminRequest, Channel, ClientBody, Connection, ConnectionOptions, Consistency, Dialler, FORBIDDEN, Hello, Identity,
    PeerHello, Refusal, ReplyBody, Trace, TraceId, Traced, handshake,
};
use std::io::{Read as _, Write as _};
use std::time::{Duration, SystemTime};

const ATTEMPT: TxnId = TxnId { client_id: ClientId(1), lane: 0, sequence: 1, revision: Version(0) };
const SESSION: SessionId = SessionId { nonce: 1, created: Version(1) };

pub(super) fn dialler(security: &Security, stem: &str) -> Dialler {
    Dialler::default().with_tls(tls(security, stem))
}

pub(super) fn tls(security: &Security, stem: &str) -> Tls {
    let [certificate, key] = ["pem", "key"].map(|end| security.path(&format!("{stem}.{end}")));
    let settings = TlsSettings {
        peers: Mode::Require,
        certificate,
        key,
        authority: security.path(issue::AUTHORITY),
        ..TlsSettings::default()
    };
    Tls::load(&settings, CLUSTER, false).expect("valid TLS files")
}

fn sign(security: &Security, stem: &str, name: &str) {
    let names = [name.to_owned(), "127.0.0.1".to_owned()];
    security.authority.sign(stem, &names, issue::validity(SystemTime::now(), 1)).expect("signed");
}

/// Issues a certificate for `edge.example` and grants it access to the keys under `public/`.
pub(super) fn add_edge(security: &Security, stem: &str) {
    sign(security, stem, "edge.example");
    let entry = "[role.public]\nread = [\"public/\"]\nwrite = [\"public/\"]\n\
                 [who.edge]\nroles = [\"public\"]\ncertificate = \"edge.example\"\n";
    security.write("auth.toml", &(security.read("auth.toml") + entry));
}

/// Returns one request of every kind that accesses the key `name`.
fn requests_for_key(name: &str) -> Vec<ClientBody> {
    let (key, open) = (Key::new(name.to_owned()).expect("a key"), Key::new("public/other").expect("a key"));
    let write = |operation| ClientBody::write(&Command { lane: None, idempotency: None, operation });
    let wait =
        |until| ClientBody::Wait { ask: Ask { waiter: 1, key: key.clone(), until, ticket: None, patience_ms: 1 } };
    let limits = PageLimits { rows: 1, bytes: 1, records: 1, keys_only: true };
    let read = ClientBody::Read { key: key.clone(), consistency: Consistency::Any };
    let trace = Trace { id: TraceId::new("a".into()).expect("an id"), span: None, times: false };
    let transactional = txn_requests_for_key(&key, &open);
    let watches = [Scan::key(&key), Scan::prefix(name.to_owned()).expect("a scan")].map(watch_requests).concat();
    let raise = CutCommand { at: key.position(), action: CutAction::RaiseRevision { to: Version(1) } };
    let plain = vec![
        ClientBody::FindRecord { query: Box::new(RecordQuery::of_extended_put(key.clone(), "once".into())) },
        ClientBody::Cut { command: Box::new(raise) },
        session_body(SessionCommand::bind(session(), vec![open.clone(), key.clone()])),
        ClientBody::Traced { request: Box::new(Traced { trace, body: read.clone() }) },
        read,
        ClientBody::Scan {
            scan: Scan::prefix(name.to_owned()).expect("a scan"),
            limits,
            consistency: Consistency::Any,
        },
        wait(Until::Differs { seen: None }),
        wait(Until::Holds { condition: Condition::Exists, idempotency: None }),
        write(Operation::Batch {
            conditions: vec![(key.clone(), Condition::Exists)],
            writes: vec![Write::Delete { key: open.clone() }],
        }),
        write(Operation::Batch {
            conditions: Vec::new(),
            writes: vec![Write::Delete { key: open }, Write::Delete { key: key.clone() }],
        }),
        write(Operation::Put { key: key.clone(), value: "x".into(), ttl_ms: None, condition: Condition::Always }),
        write(Operation::Delete { key, condition: Condition::Always }),
    ];
    [plain, transactional, watches].concat()
}

fn watch_requests(scan: Scan) -> Vec<ClientBody> {
    let subscription = Box::new(Subscription { group: GroupId(1), scan: scan.clone() });
    let poll = Box::new(Poll { scan, keys_only: false, query: Query::List, confirm: true, wait_ms: 0 });
    vec![ClientBody::Subscribe { subscription }, ClientBody::Watch { poll }]
}

fn session() -> SessionRef {
    SessionRef { id: SESSION, owner: Default::default() }
}

fn session_body(command: SessionCommand) -> ClientBody {
    txn_body(&TxnCommand::Session { command })
}

fn requests_for_writers() -> Vec<ClientBody> {
    vec![
        session_body(SessionCommand::Create { nonce: 2, owner: Default::default(), ttl_ms: 60_000 }),
        ClientBody::LookUpSessions { ids: vec![SESSION] },
        session_body(SessionCommand::KeepAlive { sessions: vec![session()] }),
        session_body(SessionCommand::Inspect { session: session() }),
        session_body(SessionCommand::End { session: session() }),
    ]
}

/// Returns one request for each place in which a transaction can name `key`. All other places name `open`.
fn txn_requests_for_key(key: &Key, open: &Key) -> Vec<ClientBody> {
    let part = |key: &Key| {
        let kind = StepKind::Do { branch: Branch::Else, action: Action::Get };
        Part { steps: vec![Step { key: key.clone(), index: 0, kind }] }
    };
    let read = |routed: &Key, own| {
        let read = ReadPart { key: routed.clone(), part: part(own), purpose: ReadPurpose::Prepared };
        ClientBody::Txn { request: TxnRequest::Read { read } }
    };
    let prepare = |anchor: &Key, own| {
        let prepare = Prepare { id: ATTEMPT, anchor: anchor.clone(), timeout_ms: 0, part: part(own) };
        txn_body(&TxnCommand::Prepare { prepare })
    };
    let commit = |anchor: &Key, own, prepared: &Key| {
        let commit = Commit {
            id: ATTEMPT,
            anchor: anchor.clone(),
            idempotency: None,
            part: part(own),
            prepared: vec![vec![prepared.clone()]],
            revision: Version(0),
            vote: Vote::default(),
        };
        txn_body(&TxnCommand::Commit { commit })
    };
    vec![
        read(key, open),
        read(open, key),
        prepare(key, open),
        prepare(open, key),
        commit(key, open, open),
        commit(open, key, open),
        commit(open, open, key),
        txn_body(&TxnCommand::Resolve { id: ATTEMPT, decision: None, keys: vec![open.clone(), key.clone()] }),
    ]
}

fn requests_for_nodes_only() -> Vec<ClientBody> {
    let key = Key::new("public/1").expect("a key");
    let decision = Some(Decision { version: Version(1), branch: Branch::Then });
    vec![
        session_body(SessionCommand::Revoke {
            id: SESSION,
            through: Version(1),
            has_ended: true,
            keys: vec![key.clone()],
        }),
        session_body(SessionCommand::Unbind { id: SESSION, through: Version(1), keys: vec![key.clone()] }),
        txn_body(&TxnCommand::Abort { id: ATTEMPT, anchor: key.clone() }),
        txn_body(&TxnCommand::Resolve { id: ATTEMPT, decision, keys: vec![key.clone()] }),
        txn_body(&TxnCommand::Forget { records: vec![(key, ATTEMPT)] }),
        ClientBody::WatchHistory { request: Box::new(HistoryRequest { group: GroupId(1), floors: Vec::new() }) },
    ]
}

fn cut_body(action: CutAction) -> ClientBody {
    ClientBody::Cut { command: Box::new(CutCommand { at: Position::first(), action }) }
}

fn requests_for_backups() -> Vec<ClientBody> {
    let id = CutId { request: 1, attempt: 0 };
    let cursor =
        CutCursor { id, group: GroupId(1), slot: Slot(1), nodes: vec![NodeId(1)], from: Position::first(), to: None };
    let limits = PageLimits { rows: 1, bytes: 1, records: 1, keys_only: false };
    vec![
        cut_body(CutAction::Probe { id }),
        cut_body(CutAction::ProbeMark { id, has_views: false }),
        cut_body(CutAction::Hold { id, hold_ms: 1 }),
        cut_body(CutAction::Renew { id, ttl_ms: 1 }),
        cut_body(CutAction::Free { id }),
        cut_body(CutAction::RecordBackup { age_ms: 1, keys: 1, bytes: 1 }),
        ClientBody::CutPage { cursor: Box::new(cursor), limits },
    ]
}

fn txn_body(command: &TxnCommand) -> ClientBody {
    ClientBody::Txn { request: TxnRequest::Command { command: command.to_bytes(), wait_ms: 0 } }
}

fn is_forbidden(reply: &ReplyBody) -> bool {
    matches!(reply, ReplyBody::Refused { refusal: Refusal::Malformed { text }, .. } if text.starts_with(FORBIDDEN))
}

#[test]
fn node_authorizes_requests_by_certificate() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    add_edge(&security, "edge");
    for (stem, permissions) in [
        ("archiver", "backup = true\nread = [\"*\"]"),
        ("restorer", "restore = true"),
        ("powerful", "read = [\"*\"]\nwrite = [\"*\"]\norders = [\"*\"]"),
    ] {
        sign(&security, stem, &format!("{stem}.example"));
        add_user(&security, stem, permissions, &format!("certificate = \"{stem}.example\""));
    }
    sign(&security, "foreign", "node.other.scatter.internal");
    cluster.start_all();
    let (node, address) = (cluster.nodes[0].http, cluster.nodes[0].peer.to_string());
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let timeout = Duration::from_secs(60);
    let connect = |dialler| {
        runtime.block_on(Connection::connect(
            &address,
            ConnectionOptions { dialler, connect_timeout: timeout, ..ConnectionOptions::default() },
        ))
    };
    let send = |stem, bodies: Vec<ClientBody>| {
        let connection = connect(dialler(&security, stem)).expect("the handshake succeeds");
        Vec::from_iter(
            bodies.into_iter().map(|body| runtime.block_on(connection.request(body, 60_000, 0)).expect("a reply")),
        )
    };
    // The rejections must not reveal whether the key exists.
    let rejections = || ["edge", "admin"].map(|stem| send(stem, requests_for_key("private/1")));
    let without = rejections();
    put_with_retries(node, "private/1", b"secret");
    assert!(without == rejections() && without.iter().flatten().all(is_forbidden), "{without:?}");
    assert_eq!(get_with_retries(node, "private/1").as_deref(), Some(&b"secret"[..]));
    assert!(
        !["edge", "gateway"]
            .iter()
            .flat_map(|stem| send(stem, requests_for_key("public/1")))
            .any(|reply| is_forbidden(&reply))
    );
    for stem in ["edge", "gateway", "admin", "node"] {
        let replies = send(stem, requests_for_nodes_only());
        assert!(replies.iter().all(|reply| is_forbidden(reply) == (stem != "node")), "{stem}: {replies:?}");
    }
    let floor = cut_body(CutAction::RaiseFloor { above: Version(1) });
    let list = Box::new(ListSessions { from: Position::first(), owner: None, limit: 1 });
    let usage = |prefix: &[u8], purpose| {
        let prefix = Prefix::new(prefix).expect("a prefix");
        ClientBody::Usage { query: Box::new(UsageQuery { at: prefix.span().start, prefix, purpose }) }
    };
    let query = Box::new(PartitionQuery { at: Position::first(), starts_with: "".into(), limit: 1 });
    let overviews =
        vec![usage(b"private/", Purpose::Report), usage(b"public/", Purpose::Quota), ClientBody::Partitions { query }];
    assert!(!send("edge", vec![usage(b"public/", Purpose::Report)]).iter().any(is_forbidden));
    for (requests, users) in [
        (overviews, &["archiver", "powerful", "admin"][..]),
        (requests_for_backups(), &["archiver"]),
        (vec![cut_body(CutAction::Pause { reader: 1, scan: Scan::all() })], &["archiver"]),
        (vec![cut_body(CutAction::Resume { reader: 1, to: Version(1) })], &["archiver"]),
        (vec![floor], &["restorer"]),
        (watch_requests(Scan::all()), &["archiver", "powerful"]),
        (requests_for_writers(), &["edge", "powerful"]),
        (vec![ClientBody::Sessions { list }], &["powerful"]),
        (vec![cut_body(CutAction::RaiseRevision { to: Version(1) })], &["archiver", "powerful"]),
        (vec![cut_body(CutAction::RaiseRevision { to: Version(u64::MAX) })], &["powerful"]),
    ] {
        for stem in ["archiver", "restorer", "powerful", "edge", "admin", "gateway"] {
            let (replies, allowed) = (send(stem, requests.clone()), stem == "gateway" || users.contains(&stem));
            assert!(replies.iter().all(|reply| is_forbidden(reply) != allowed), "{stem}: {replies:?}");
        }
    }

    let operations = [
        AdminRequest::Status,
        AdminRequest::Drain { on: false },
        AdminRequest::Condemn { nodes: Vec::new() },
        AdminRequest::Split { group: GroupId(1), at: None, range_version: None, dry_run: true },
    ];
    for (stem, allowed) in [("gateway", false), ("edge", false), ("admin", true)] {
        let replies = send(stem, operations.clone().map(|request| ClientBody::Administer { request }).into());
        assert!(replies.iter().all(|reply| is_forbidden(reply) != allowed), "{stem}: {replies:?}");
    }
    let identity = connect(dialler(&security, "node")).expect("the handshake succeeds").identity().clone();
    let hello = Hello::Peer {
        hello: PeerHello { from: Identity { node: NodeId(7), ..identity }, to: None, channel: Channel::Control },
    };
    let as_peer = |dialler: Dialler| {
        let greeted = runtime.block_on(
            dialler.connect(&address, timeout, async |mut stream| Ok(handshake::connect(&mut stream, &hello).await)),
        );
        greeted.expect("a connection").map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(as_peer(dialler(&security, "node")), Ok(()));
    for stem in ["gateway", "admin", "edge", "foreign"] {
        assert!(as_peer(dialler(&security, stem)).is_err_and(|error| error.contains("must name a node")), "{stem}");
    }
    assert!(as_peer(Dialler::default()).is_err_and(|error| error.contains("no plain connection")));
    assert!(connect(Dialler::default()).is_err());
    assert!(
        connect(dialler(&security, "foreign"))
            .is_err_and(|error| error.to_string().contains("matches no program of this cluster"))
    );

    let mut browser = std::net::TcpStream::connect(&address).expect("a connection");
    browser.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").expect("written");
    let mut answer = String::new();
    browser.read_to_string(&mut answer).expect("a reply");
    assert!(answer.starts_with("HTTP/1.1 400") && answer.contains("peer port"), "{answer}");
}

#[test]
fn certificate_grants_permissions_until_revoked() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    add_edge(&security, "gateway");
    sign(&security, "person", "person.example");
    security.write(
        "auth.toml",
        &(security.read("auth.toml") + "\n[who.person]\nroles = [\"operator\"]\ncertificate = \"person.example\""),
    );
    admin(&mut cluster).set("tls.http_clients", &security.path(issue::AUTHORITY).display().to_string());
    cluster.start_all();
    let (data, admin) = (gateway(&mut cluster).http, admin(&mut cluster).http);
    put_with_retries(data, "public/1", b"1");
    for reply in [http::put(data, "private/1", b"1"), http::get(admin, "/v1/keys?prefix=public/")] {
        let reply = reply.expect("a reply");
        assert!(
            reply.status == 403 && reply.text().contains("a node denied this server's request"),
            "{}",
            reply.text()
        );
    }
    let identity = [security.path("person.pem"), security.path("person.key")];
    let tls = scatter_tls::client::config(Some(&security.path(issue::AUTHORITY)), Some((&identity[0], &identity[1])));
    let person = Credentials { tls: Some(tls.expect("valid TLS files").into()), header: None };
    let mut events = Request::new("GET", "/v1/events").with_credentials(&person).send(admin).expect("sent");
    events.read_until("retry:");
    reload(&mut cluster, || {
        for name in ["gateway.pem", "person.pem"] {
            security.authority.revoke(&security.path(name)).expect("revoked");
        }
    });
    assert!(events.reply().is_err() && Request::new("GET", "/v1/ring").with_credentials(&person).call(admin).is_err());
    let cut_off =
        Request::new("GET", "/v1/kv/public/1").with_headers(&["Request-Timeout: 500ms"]).call(data).expect("a reply");
    assert!(cut_off.status >= 500, "{}", cut_off.text());
    wait::until_true("/readyz reports the revocation", || {
        http::get(data, "/readyz").is_ok_and(|ready| ready.text().contains("revoked"))
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_uses_its_own_sessions_and_those_whose_keys_it_may_write() -> Result<(), Box<dyn std::error::Error>>
{
    let (mut cluster, security) = Cluster::prepare_secure(1);
    add_edge(&security, "edge");
    cluster.start_all();
    let (seeds, ttl) = (vec![cluster.nodes[0].peer.to_string()], Duration::from_secs(600));
    let config = ClientConfig { seeds, timeout: wait::TIMEOUT, ..ClientConfig::default() };
    let start = |stem| Client::start_with_tls(config.clone(), tls(&security, stem));
    let (edge, gateway, open) = (start("edge")?, start("gateway")?, Key::new("public/1")?);
    let (own, other, sessions) = (edge.session(ttl).await?, gateway.session(ttl).await?, edge.sessions(""));
    own.put(&Key::new("public/own")?, "").await?;
    other.put(&open, "").await?;
    other.put(&Key::new("private/1")?, "").await?;
    let id = edge.get_with_attributes(&open, Default::default()).await?.1.session().ok_or("no holder")?;
    let renewals = tokio::join!(sessions.keep_alive(id, None), sessions.keep_alive(own.id(), None));
    assert_eq!(renewals, (Err(SessionError::NotFound), Ok(ttl)));
    assert_eq!(sessions.look_up(&[id], None).await?, [Lookup::Unknown]);
    let bound = edge.commit(Txn::new().then([Op::put_bound(&open, "", id)])).await;
    assert!(matches!(&bound, Err(TxnError::NotApplied { reason }) if reason.forbidden().is_some()), "{bound:?}");
    // The creator keeps its session, even after a client with wider permissions has bound a key to its session.
    let widened = edge.session(ttl).await?;
    gateway.commit(Txn::new().then([Op::put_bound(&Key::new("private/2")?, "", widened.id())])).await?;
    widened.put(&open, "").await?;
    assert_eq!(sessions.keep_alive(widened.id(), None).await, Ok(ttl));
    assert!(sessions.end(widened.id(), None).await?);
    let ended = sessions.end(id, None).await;
    assert!(matches!(&ended, Err(SessionError::NotApplied { reason }) if reason.forbidden().is_some()), "{ended:?}");
    assert!(sessions.end(own.id(), None).await? && gateway.sessions("").end(id, None).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn anonymous_client_uses_its_own_sessions_and_those_whose_keys_it_may_write()
-> Result<(), Box<dyn std::error::Error>> {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    let entry = "[role.open]\nwrite = ['one', 'a/b/', 'a/']\n[who.anyone]\nroles = ['open']\n";
    security.write("auth.toml", &(security.read("auth.toml") + entry));
    cluster.start_all();
    let (servers, seeds) =
        ([cluster.nodes[0].http, gateway(&mut cluster).http], vec![cluster.nodes[0].peer.to_string()]);
    let config = ClientConfig { seeds, timeout: wait::TIMEOUT, ..ClientConfig::default() };
    let native = Client::start_with_tls(config, tls(&security, "gateway"))?;
    let anonymous = Credentials { header: None, ..security.operator() };
    let cases = [("one", true), ("a/c", true), ("a", false), ("a0", false), ("one/", false)];
    for ((key, is_writable), server) in cases.into_iter().zip(servers.into_iter().cycle()) {
        let session = native.session(Duration::from_secs(600)).await?;
        session.put(&Key::new("a/b/1")?, "").await?;
        session.put(&Key::new(key)?, "").await?;
        let id = session.id();
        let (path, bind) = (format!("/v1/sessions/{id}"), format!("/v1/kv/a/b/1?session={id}"));
        let txn = format!(r#"{{"then":[{{"op":"put","key":"a/1","value":"","session":"{id}"}}]}}"#);
        let requests = [("PUT", &*bind, ""), ("POST", "/v1/txn", &txn), ("PUT", &path, ""), ("DELETE", &path, "")];
        let statuses = requests.map(|(method, path, body)| {
            let request = Request::new(method, path).with_body(body.as_bytes()).with_credentials(&anonymous);
            request.call(server).expect("a reply").status
        });
        assert_eq!(statuses, if is_writable { [200, 200, 200, 204] } else { [403; 4] }, "{key}");

        let call =
            |method, path: &str| Request::new(method, path).with_credentials(&anonymous).call(server).expect("a reply");
        let own = scatter_e2e::cluster::text(&call("POST", "/v1/sessions?ttl=10m").json()["id"]);
        native.commit(Txn::new().then([Op::put_bound(&Key::new("private")?, "", own.parse()?)])).await?;
        let listed = call("GET", "/v1/sessions").json()["sessions"].take();
        assert!(listed[0]["id"] == own && listed[1].is_null(), "{listed}");
        assert_eq!(call("PUT", &format!("/v1/kv/a/own?session={own}")).status, 201);
        let path = format!("/v1/sessions/{own}");
        assert_eq!([call("PUT", &path).status, call("DELETE", &path).status], [200, 204]);
    }

    let (sessions, ttl) = (native.sessions(""), Duration::from_secs(600));
    let hidden = [sessions.create(ttl, None).await?, sessions.create(ttl, None).await?];
    let (mut cursor, mut listed) = (Some(String::new()), 0);
    while let Some(from) = cursor {
        let path = format!("/v1/sessions?limit=1&cursor={from}");
        let page = Request::new("GET", &path).with_credentials(&anonymous).call(servers[1]).expect("a reply").json();
        assert!(!hidden.iter().any(|id| super::disclosure::reveals(&page.to_string(), id.key().bytes())), "{page}");
        listed += page["sessions"].as_array().ok_or("no sessions")?.len();
        cursor = page["cursor"].as_str().map(str::to_owned);
    }
    assert_eq!(listed, 0);
    Ok(())
}
