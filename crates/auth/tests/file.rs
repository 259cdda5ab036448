//! Tests validation of the auth file, and authentication by token and certificate.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use scatter_auth::{AdminOperation, Auth, AuthSettings, Credentials, Mode, Permission, Policy, RejectionKind, token};
use scatter_tls::{Peer, Program};
use tempfile::NamedTempFile;

pub(crate) fn file(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    file
}

pub(crate) fn load(mode: Mode, file: &NamedTempFile) -> Auth {
    Auth::load(&AuthSettings { mode, file: file.path().to_owned(), ..AuthSettings::default() }).unwrap()
}

#[test]
fn errors_have_a_line_number_and_no_secret() {
    let (secret, line) = token::generate(1);
    for (text, at, expected) in [
        ("[who.a]\nroles = [\"none\"]".to_owned(), 2, "no `[role.none]`"),
        ("[role.a]\n\norders = [\"splitt\"]".to_owned(), 3, "expected one of: split, merge"),
        ("[role.a]\nread = [\n\"a/\",\n\"\"]".to_owned(), 4, "a pattern is empty"),
        ("[role.a]\nreed = []".to_owned(), 2, "unknown field `reed`"),
        (format!("[who.a]\ntokens = [\"{line}\"]\n[who.b]\ntokens = [\"{line}\"]"), 4, "appears twice, also under `a`"),
        (format!("[who.a]\ntokens = [\"{secret}\"]"), 2, "YYYY-MM-DD sha256:HASH"),
        (format!("[who.a]\ntokens = \"{secret}\""), 2, "expected a sequence"),
        (format!("[who.anyone]\ntokens = [\"{line}\"]"), 1, "without a token"),
        ("[who.a]\nrequests_per_second = 0".to_owned(), 2, "nonzero"),
        ("[who.a]\njwt = { issuer = \"none\" }".to_owned(), 2, "[issuer.NAME]"),
        ("[issuer.a]\nkubernetes = true".to_owned(), 1, "`audience`"),
        ("[issuer.a]\naudience = \"a\"\nissuer = \"a\"\nkeys = \"http://a.example/\"".to_owned(), 1, "https"),
    ] {
        let fault = Policy::read(None, file(&text).path()).unwrap_err();
        assert!(
            fault.line == Some(at) && fault.fault.contains(expected) && !fault.fault.contains(&secret),
            "{text}: {fault}"
        );
    }
    assert!(Policy::read(None, file("").path()).is_err());
    Policy::read(None, file("\u{feff}[role.a]\r\n[who.a]\r\nroles = [\"a\"]\r\n").path()).unwrap();
}

#[test]
fn documented_example_is_valid() {
    let manual = include_str!("../../../docs/reference/auth.md");
    let text =
        manual.split("```toml\n").find(|block| block.starts_with("[role.shop]")).unwrap().split("```").next().unwrap();
    let policy = Policy::read(None, file(text).path()).unwrap();
    let expected = policy.explain("checkout", Permission::Write(b"catalogue/7")).unwrap();
    assert_eq!(expected, Err("checkout may not write catalogue/7; shop writes orders/".to_owned()));
    let may = |order| policy.explain("night-shift", Permission::AdminOperation(order)).unwrap().is_ok();
    assert!(may(AdminOperation::Remove) && !may(AdminOperation::Recover));
}

#[test]
fn each_request_is_authenticated_separately() {
    let [(one, line), (other, other_line), (unknown, _), (expired, _)] = [1; 4].map(token::generate);
    let (expired_line, short_line) = (token::line(&expired, 0), token::line("short", u64::MAX));
    let file = file(&format!(
        "[role.a]\nread = [\"a\"]\n[role.open]\nread = [\"open\"]\n[who.anyone]\nroles = [\"open\"]\n\
         [who.one]\nroles = [\"a\"]\ntokens = [\"{line}\", \"{expired_line}\", \"{short_line}\"]\n\
         [who.other]\ntokens = [\"{other_line}\"]"
    ));
    let auth = load(Mode::On, &file);
    let mut connection = auth.connection(None, None);
    let mut check = |header: Option<String>, key: &str| {
        let caller =
            connection.caller(header.as_ref().map_or(Credentials::None, |header| Credentials::One(header.as_bytes())));
        caller.authorize(Permission::Read(key.as_bytes())).err().map(|rejection| rejection.kind)
    };
    let (bearer, unauthenticated) =
        (|token: &str| Some(format!("Bearer {token}")), Some(RejectionKind::Unauthenticated));
    assert_eq!([check(bearer(&one), "a"), check(bearer(&one), "open"), check(None, "open")], [None; 3]);
    assert_eq!(
        [check(bearer(&one), "a"), check(bearer(&other), "a"), check(None, "a")],
        [None, Some(RejectionKind::Forbidden), unauthenticated]
    );
    for bad in [
        bearer(&unknown),
        bearer(&expired),
        bearer("short"),
        bearer(&one[1..]),
        Some(format!("Basic {one}")),
        Some(String::new()),
    ] {
        assert_eq!(check(bad, "open"), unauthenticated);
    }
    assert_eq!(check(bearer(&one), "a"), None);
    std::fs::write(&file, "[who.one]").unwrap();
    assert_eq!((auth.reload(), check(bearer(&one), "a")), (Ok(true), unauthenticated));
    assert_eq!(auth.rejections(RejectionKind::Forbidden), 1);
}

#[test]
fn observe_mode_does_not_apply_to_the_peer_port() {
    let auth = load(
        Mode::Observe,
        &file("[role.public]\nread = [\"public/\"]\n[who.edge]\nroles = [\"public\"]\ncertificate = \"Edge.example\""),
    );
    assert!(auth.connection(None, None).caller(Credentials::None).authorize(Permission::Status).is_ok());
    assert_eq!(auth.rejections(RejectionKind::Unauthenticated), 1);
    let needs = [
        Permission::Authenticated,
        Permission::Read(b"public/1"),
        Permission::Write(b"other"),
        Permission::Status,
        Permission::AdminOperation(AdminOperation::Recover),
    ];
    for (program, name, expected) in [
        (Some(Program::Node), "n", [true; 5]),
        (Some(Program::Gateway), "g", [true, true, true, false, false]),
        (Some(Program::Admin), "a", [true, false, false, true, true]),
        (Some(Program::Gateway), "edge.example", [true, true, false, false, false]),
        (None, "stranger.example", [false; 5]),
    ] {
        let caller = auth.peer(Some(&Peer { program, names: vec![name.to_owned()] }), None);
        assert_eq!(needs.map(|permission| caller.authorize(permission).is_ok()), expected, "{name}");
    }
}

#[test]
fn expiry_uses_the_latest_token_of_each_user() {
    const DAY: u64 = 86_400;
    let [old, new, other] = [("a", 1), ("b", 9), ("c", 5)].map(|(token, day)| token::line(token, day * DAY));
    let text = format!("[who.a]\ntokens = [\"{old}\", \"{new}\"]\n[who.b]\ntokens = [\"{other}\"]\n[who.anyone]");
    let end = |text| Policy::read(None, file(text).path()).unwrap().earliest_token_expiry();
    assert_eq!((end(&text), end("[who.anyone]")), (Some(6 * DAY), None));
}

#[test]
fn documented_admin_entry_allows_every_operation() {
    let mut blocks = include_str!("../../../docs/reference/auth.md").split("```");
    let text = blocks.find(|block| block.contains("[who.page]")).unwrap().strip_prefix("toml").unwrap();
    let policy = Policy::read(None, file(text).path()).unwrap();
    for permission in AdminOperation::ALL
        .map(Permission::AdminOperation)
        .into_iter()
        .chain([Permission::Status, Permission::Read(b"a")])
    {
        policy.explain("page", permission).unwrap().unwrap();
    }
}
