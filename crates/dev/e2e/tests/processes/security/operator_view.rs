//! Tests the reports about teams that `scatterctl` and the admin server give an operator.

use super::command_line::shell;
use super::{add_user, admin, gateway, reload, send};
use scatter_e2e::cluster::Cluster;
use scatter_e2e::{http, wait};

const PRELUDE: &str = "export SCATTER_AUTHORITY=security/authority.pem SCATTER_TOKEN_FILE=security/operator.token
team() { scatterctl --token-file security/search.token \"$@\"; }";

/// Runs shell commands as the operator, checks their exit code, and returns their output.
fn run(cluster: &mut Cluster, code: i32, lines: &str) -> String {
    let (exit_code, printed) = shell(cluster, &format!("{PRELUDE}\n{lines}"));
    assert_eq!(exit_code, Some(code), "{lines}: {printed}");
    printed
}

fn wait_for_output(cluster: &mut Cluster, lines: &str, expected: &str) {
    wait::until_true(&format!("`{lines}` prints `{expected}`"), || {
        run(cluster, 0, &format!("{lines} | tr -s ' '")).contains(expected)
    });
}

#[test]
fn operator_sees_the_usage_refusals_and_sessions_of_a_team() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    security.write("auth.toml", &(security.read("auth.toml") + "[prefix.'ns-{namespace}/']\nkeys = 5\n"));
    run(&mut cluster, 0, "scatterctl auth add-team search --keys 3");
    cluster.start_all();
    wait_for_output(&mut cluster, "team sessions create --ttl 1h | wc -c", "33");
    let lock = "team put search/lock me --session $(team sessions -o json | grep -o -m1 '[0-9a-f]\\{32\\}')";
    run(&mut cluster, 0, &format!("{lock}; team sessions create --ttl 1h; team put search/2 b; team put search/3 c"));
    wait_for_output(&mut cluster, "(team put search/3 d || echo exit $?)", "exit 10");
    wait_for_output(&mut cluster, "team usage", "3 3 100 % (full)");
    wait_for_output(&mut cluster, "scatterctl doctor", "The prefix search/ uses 100 % of its quota: 3 of 3 keys.");
    wait_for_output(&mut cluster, "scatterctl usage -o json", "\"storage_quota\": ");

    // The admin server finds a prefix that has no entry of its own.
    run(&mut cluster, 0, "scatterctl put ns-shop/a b");
    let (admin, mut users) = (admin(&mut cluster).http, 0);
    wait::until_true("the namespace is measured", || {
        // A changed auth file starts the next search early. The first search can get a count from before the put.
        users += 1;
        reload(&mut cluster, || drop(add_user(&security, &format!("user-{users}"), "", "")));
        http::metric(admin, "scatter_team_keys{team=\"ns-shop/\"}") == Some(1)
    });
    assert_eq!(http::metric(admin, "scatter_team_quota_keys{team=\"search/\"}"), Some(3));
    wait::until_true("the partitions are counted", || {
        http::get(admin, "/v1/partitions").is_ok_and(|reply| reply.json()["partitions"][0]["partition"] == "search")
    });

    assert!(run(&mut cluster, 0, "scatterctl sessions").contains("sessions --all"));
    assert!(run(&mut cluster, 8, "team sessions --all").contains("`sessions = true`"));
    assert!(run(&mut cluster, 0, "scatterctl sessions holder search/lock").contains("  search  "));
    assert_eq!(
        run(&mut cluster, 0, "scatterctl sessions end --user search --unbound -y"),
        "ended 1 session of search\n"
    );
    run(&mut cluster, 0, "team get search/lock; scatterctl sessions end --user search -y");
    run(&mut cluster, 3, "scatterctl sessions holder search/lock");
}

#[test]
fn doctor_finds_a_gateway_with_an_old_auth_file_without_being_told_of_it() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    security.write("old.toml", &security.read("auth.toml"));
    gateway(&mut cluster).set("auth.file", &security.path("old.toml").display().to_string());
    add_user(&security, "new", "", "");
    cluster.start_all();
    let doctor = "(unset SCATTER_GATEWAY; scatterctl doctor)";
    let listen = gateway(&mut cluster).http;
    wait_for_output(&mut cluster, doctor, &format!(" ago: gateway {listen} on "));
    security.write("old.toml", &security.read("auth.toml"));
    cluster.send_sighup();
    wait::until_true("the files are equal", || !run(&mut cluster, 0, &format!("{doctor} | cat")).contains("Auth file"));
}

#[test]
fn hot_keys_are_shown_only_to_those_who_may_read_them() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    let (viewer, stranger) = (add_user(&security, "viewer", "status = true", ""), add_user(&security, "none", "", ""));
    cluster.start_all();
    let admin = admin(&mut cluster).http;
    let ring = http::get(admin, "/v1/ring").expect("the ring").json();
    let path = format!("/v1/groups/{}", ring["groups"][0]["id"].as_str().expect("a group"));
    wait::until_true("the key is hot", || {
        run(&mut cluster, 0, "scatterctl bench -c 16 -d 1s -k 1 -r 90 --prefix shop/secret");
        run(&mut cluster, 0, "scatterctl put shop/secret-claim me --if-version 1 || true");
        let [all, some] = [&security.operator(), &viewer].map(|user| send(user, admin, "GET", &path).text());
        assert!(!some.contains("secret"), "{some}");
        assert!(!send(&viewer, admin, "GET", "/v1/nodes").text().contains("secret"));
        all.contains("shop/secret-claim")
            && all.matches("shop/secret").count() > 1
            && some.contains("\"name\":\"shop\"")
    });
    for path in [&path, "/v1/teams", "/v1/partitions"] {
        assert_eq!(send(&stranger, admin, "GET", path).status, 403, "{path}");
    }
}
