//! Tests `[prefix]` entries, and the checks that keep the prefixes of teams apart.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use crate::file::{file, load};
use scatter_auth::{Auth, AuthSettings, Credentials, Mode, Permission, Policy, Quota, token};
use serde_json::json;

const ISSUERS: &str = "issuer.a = { kubernetes = true, audience = 'a' }\n\
    issuer.b = { kubernetes = true, audience = 'b' }\nrole.team.own = ['ns-{n}/']\n";

#[test]
fn invalid_entries_name_their_line() {
    for (text, expected) in [
        ("[prefix.search]", "must end in `/`"),
        ("[prefix.'a*/']", "no `*`"),
        ("prefix.'a/'.bytes = '10G'", "`bytes` has an ambiguous unit"),
        ("prefix.'a/'.bytes = 1.5", "whole number or a string"),
        ("prefix.'a/'.keys = -1", "`keys` is not a positive number"),
        ("prefix.'a/'.keys = 0", "write \"unlimited\""),
        (&format!("prefix.'{}'.keys = 1", "a/".repeat(33)), "32 slashes"),
        ("prefix.'a/'.size = 1", "unknown field `size`"),
        ("prefix = { 'a-{x}/' = {}, 'a-b{x}/' = {} }", "could match the same prefix"),
        ("prefix = { 'a-{x}/' = {}, 'a-{y}/' = {} }", "could match the same prefix"),
        ("role.x.own = ['search']", "must end in `/`"),
        ("role.x.own = ['{n}/']", "fixed text"),
        ("role.x.own = ['{n}-team/']", "fixed text"),
        ("role.x.own = ['a-{}/']", "one placeholder"),
        ("role.x.own = ['a-{n/']", "one placeholder"),
        ("role.x.own = ['a-{n}-{m}/']", "one placeholder"),
        ("role.x.own = ['c{n}/']", "Consul"),
        ("role.x.own = ['consul-{n}/']", "Consul"),
        ("role.x.own = ['con{n}/vault/']", "Consul"),
        ("role.x.own = ['consul/{n}/']", "Consul"),
        ("role.x.own = ['ns-x-{n}/']", "two teams"),
        ("role.x.own = ['ns-{other}/']", "two teams"),
        ("role.x.own = ['ns-{n}-x/']", "two teams"),
        ("role.x = { own = ['ns-admin/'], guest = true }", "keys of `ns-admin/`"),
        ("role.x.own = ['t/', 't/{n}/']", "keys of `t/`"),
        ("role.x.write = ['ns-admin/']", "`guest = true`"),
        ("role.x.read = ['ns-admin/secret']", "`guest = true`"),
        ("role.x.read = ['ns-a*']", "`guest = true`"),
        ("who.anyone.roles = ['team']", "needs a `jwt`"),
        (
            "who = { a = { roles = ['team'], jwt.issuer = 'a' }, b = { roles = ['team'], jwt.issuer = 'b' } }",
            "would both fill",
        ),
    ] {
        let fault = Policy::read(None, file(&format!("{ISSUERS}{text}")).path()).unwrap_err();
        assert!(fault.line == Some(4) && fault.fault.contains(expected), "{text}: {fault}");
    }
}

#[test]
fn ordinary_roles_can_exist_beside_a_template() {
    let roles = "role.all.write = ['*', 'ns-*', 'ns-', 'ns-plain', 'ns/', 'braces-{n}/']\n\
        role.reader = { read = ['ns-shop/'], guest = true }\n\
        role.more.own = ['ns-{n}/cache/', 'search/', 'consul/ns-{n}/', 'teams/{m}/']\n\
        who.pods = { roles = ['team', 'more'], jwt.issuer = 'a' }\nwho.admin.roles = ['all']";
    let policy = Policy::read(None, file(&format!("{ISSUERS}{roles}")).path()).unwrap();
    assert!(policy.explain("pods", Permission::Write(b"search/a")).unwrap().is_ok());
    assert!(policy.explain("pods", Permission::Read(b"ns-{n}/a")).unwrap().unwrap_err().contains("only if that claim"));
}

#[test]
fn documented_entries_are_valid() {
    let blocks = include_str!("../../../docs/reference/teams.md").split("```toml\n").skip(1);
    let blocks = blocks.filter_map(|block| block.split("```").next()).filter(|block| block.contains("[prefix."));
    let policies = Vec::from_iter(blocks.map(|text| Policy::read(None, file(text).path()).unwrap()));
    assert_eq!(policies.len(), 2);
}

#[test]
fn rules_nest_and_exact_entries_override_templates() {
    let text = "[prefix.'a/']\nkeys = 1\n[prefix.'a/b/']\nbytes = '2 kB'\naudit = true\n\
        [prefix.'ns-{n}/']\nkeys = 3\nbytes = 5\naudit = true\n[prefix.'ns-big/']\nkeys = 4\n\
        [prefix.'ns-free/']\naudit = false\n[prefix.'ns-many/']\nkeys = 'unlimited'";
    let policy = Policy::read(None, file(text).path()).unwrap();
    let prefixes = policy.prefixes();
    for (key, expected, is_audited) in [
        (&b"a/b/\xff"[..], &["a/", "a/b/"][..], true),
        (b"a/bc", &["a/"], false),
        (b"a", &[], false),
        (b"ns-x/y/z", &["ns-x/"], true),
        (b"ns-big/y", &["ns-big/"], true),
        (b"ns-free/y", &["ns-free/"], false),
        (b"ns-/y", &[], false),
        (b"ns-x", &[], false),
    ] {
        let found = Vec::from_iter(prefixes.covering(key).map(|(prefix, _)| prefix));
        assert_eq!((&found[..], prefixes.is_audited(key)), (expected, is_audited), "{}", key.escape_ascii());
    }
    let quota = |prefix| prefixes.rule(prefix).map(|rule| rule.quota);
    assert_eq!(quota("ns-x/"), Some(Quota { keys: Some(3), bytes: Some(5) }));
    assert_eq!((quota("ns-big/"), quota("ns-x/y/")), (Some(Quota { keys: Some(4), bytes: Some(5) }), None));
    assert_eq!((quota("ns-free/"), quota("ns-many/")), (quota("ns-x/"), Some(Quota { keys: None, bytes: Some(5) })));
}

#[test]
fn a_file_without_users_works_only_with_authentication_off() {
    let file = file("[prefix.'a/']\nkeys = 1");
    for mode in [Mode::On, Mode::Observe] {
        let settings = AuthSettings { mode, file: file.path().to_owned(), ..AuthSettings::default() };
        assert!(Auth::load(&settings).unwrap_err().fault.contains("no `[who.NAME]`"));
    }
    let auth = load(Mode::Off, &file);
    let mut connection = auth.connection(None, None);
    let mut limit = || connection.caller(Credentials::None).prefixes().rule("a/").unwrap().quota.keys;
    std::fs::write(&file, "").unwrap();
    assert_eq!((auth.reload().is_err(), limit()), (true, Some(1)));
    std::fs::write(&file, "[prefix.'a/']\nkeys = 2").unwrap();
    assert_eq!((auth.reload(), limit()), (Ok(true), Some(2)));
}

#[test]
fn a_user_sees_its_patterns_and_counts_for_its_team() {
    let (token, line) = token::generate(1);
    let roles = "role.a = { own = ['search/'], read = ['one', 'log*', 'search/a/'] }";
    let auth = load(Mode::On, &file(&format!("{roles}\nwho.a = {{ roles = ['a'], tokens = ['{line}'] }}")));
    let caller = auth.connection(None, None).caller(Credentials::One(format!("Bearer {token}").as_bytes()));
    let expected = json!([
        { "prefix": "log", "read": true, "write": false },
        { "prefix": "one", "read": true, "write": false, "single_key": true },
        { "prefix": "search/", "read": true, "write": true },
        { "prefix": "search/a/", "read": true, "write": true },
    ]);
    assert_eq!(caller.describe()["prefixes"], expected);
    assert!(caller.admit(true).is_ok() && caller.authorize(Permission::Sessions).is_err());
    assert!(auth.requests_by_team().contains(&("search/".to_owned(), 1)));
    assert!(auth.requests_by_user().contains(&("a".to_owned(), 1)));
    assert!(auth.refusals_by_team().contains(&("search/".to_owned(), "forbidden", 1)));
    let everything = json!([{ "prefix": "", "read": true, "write": true }]);
    assert_eq!(Auth::default().peer(None, None).describe()["prefixes"], everything);
}

#[test]
fn a_team_with_many_users_or_full_prefixes_leaves_labels_for_others() {
    let users = Vec::from_iter((0..=300).map(|number| (number, token::generate(1))));
    let entries = String::from_iter(users.iter().map(|(number, (_, line))| {
        ["who.u", &number.to_string(), " = { roles = ['", ["a", "b"][number / 300], "'], tokens = ['", line, "'] }\n"]
            .concat()
    }));
    let auth = load(Mode::On, &file(&format!("role.a.own = ['a/']\nrole.b.own = ['b/']\n{entries}")));
    for (number, (token, _)) in &users {
        let caller = auth.connection(None, None).caller(Credentials::One(format!("Bearer {token}").as_bytes()));
        assert!(caller.admit(true).is_ok());
        caller.count_storage_refusal(&format!("full/{number}/"));
    }
    let expected = [("(others)", 0), ("a/", 300), ("b/", 1)].map(|(team, count)| (team.to_owned(), count));
    assert_eq!(auth.requests_by_team(), expected);
    assert!(auth.refusals_by_team().contains(&("full/300/".to_owned(), "storage_quota", 1)));
}
