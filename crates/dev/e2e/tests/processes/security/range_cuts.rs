//! Paged snapshots of two users, whose keys span several groups.

use super::{add_user, admin, gateway, send};
use scatter_e2e::cluster::{Cluster, NO_POLICIES, put_with_retries, text};
use scatter_e2e::cuts::Cut;
use scatter_e2e::operator::Operator;
use scatter_e2e::wait;
use serde_json::Value;

#[test]
fn user_pages_through_its_own_prefix_at_one_moment() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    let [ada, bob] = ["ada", "bob"].map(|name| add_user(&security, name, "read = [\"team/\"]", ""));
    for (key, value) in NO_POLICIES {
        cluster.nodes[0].set(key, value);
    }
    cluster.start_all();
    let (server, operator) = (gateway(&mut cluster).http, Operator { admin: admin(&mut cluster).http });
    operator.run_operation(&cluster.group().0, "split", r#"{"key":"team/2"}"#);
    let keys = ["team/0", "team/1", "team/2", "team/3"];
    keys.iter().chain(&["private/1"]).for_each(|key| _ = put_with_retries(server, key, b"old"));
    let backup = Cut::take(server, "1h");
    let taken = wait::until("a cut", || {
        Some(send(&ada, server, "POST", "/v1/cuts?prefix=team/&hold=1s")).filter(|reply| reply.status != 503)
    });
    assert_eq!(taken.status, 201, "{}", taken.text());
    keys.iter().for_each(|key| _ = put_with_retries(server, key, b"new"));

    let cut = taken.json();
    let path = format!("/v1/cuts/{}?prefix=team/", text(&cut["id"]));
    let cursors = Vec::from_iter(cut["parts"].as_array().expect("parts").iter().map(|part| text(&part["cursor"])));
    assert_eq!(cursors.len(), 2);
    let first_page = format!("{path}&cursor={}", cursors[0]);
    for (method, path, status) in [
        ("POST", "/v1/cuts?prefix=private/".to_owned(), 403),
        ("POST", "/v1/cuts?prefix=".to_owned(), 403),
        ("GET", first_page.clone(), 410),
        ("PUT", path.clone(), 410),
        ("DELETE", path.clone(), 204),
        ("GET", format!("{}&prefix=team/", backup.page_path()), 410),
        ("DELETE", format!("{}?prefix=team/", backup.path()), 204),
    ] {
        // A renewal reports a missing cut only if all nodes answer in time.
        wait::until_true(&format!("{method} {path} returns {status}"), || {
            send(&bob, server, method, &path).status == status
        });
    }
    assert_eq!(backup.rows(server).len(), 5);

    assert_eq!(send(&ada, server, "PUT", &path).status, 204);
    let mut rows: Vec<Value> = Vec::new();
    for cursor in cursors {
        let mut next = Some(cursor);
        while let Some(cursor) = next {
            let page = send(&ada, server, "GET", &format!("{path}&cursor={cursor}&limit=1")).json();
            rows.extend(page["keys"].as_array().expect("rows").iter().cloned());
            next = page["cursor"].as_str().map(str::to_owned);
        }
    }
    assert_eq!(Vec::from_iter(rows.iter().map(|row| text(&row["key"]))), keys);
    assert!(rows.iter().all(|row| row["value"] == "old"), "{rows:?}");
    assert_eq!(send(&ada, server, "DELETE", &path).status, 204);
    assert_eq!(send(&ada, server, "GET", &first_page).status, 410);
}
