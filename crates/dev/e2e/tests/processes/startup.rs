//! Error messages and exit codes of servers that cannot start.

use scatter_e2e::cluster::{Cluster, Member, get_with_retries, put_with_retries};
use scatter_e2e::{programs, wait};
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};

/// Exit code for an invalid command line or configuration.
const EXIT_USAGE: i32 = 2;
/// Exit code for all other failures.
const EXIT_FAILURE: i32 = 1;

/// Runs a command that must exit by itself. Returns its exit code and standard error.
fn run(mut command: Command) -> (i32, String) {
    // Use a temporary working directory, in case the server does start and creates the default data directory.
    let dir = tempfile::tempdir().expect("a directory");
    command.current_dir(&dir).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the program starts");
    let waited = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        wait::until_true("the program exits", || child.try_wait().expect("a child").is_some());
    }));
    if waited.is_err() {
        child.kill().expect("a child of this process");
    }
    let Output { status, stdout, stderr } = child.wait_with_output().expect("the program exits");
    assert!(stdout.is_empty(), "{}", String::from_utf8_lossy(&stdout));
    let output = String::from_utf8_lossy(&stderr).into_owned();
    assert!(waited.is_ok() && !output.contains("panicked"), "{output}");
    (status.code().expect("an exit code"), output)
}

/// Checks that the command exits with `code` and that its error message contains all of `words`.
fn expect_failure(command: Command, code: i32, words: &[&str]) {
    let command_line = format!("{command:?}");
    let (found, output) = run(command);
    assert_eq!(found, code, "{command_line}: {output}");
    for word in words {
        assert!(output.contains(word), "the output of {command_line} does not mention {word}: {output}");
    }
}

fn program(name: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(programs::path(name));
    command.args(arguments);
    command
}

#[test]
fn configuration_errors_name_key_value_and_allowed_range() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).expect("a file");
        path.display().to_string()
    };
    let seeds = "cluster.seeds=127.0.0.1:1";
    expect_failure(program("scatter-node", &["--set", "cluster.seeds="]), EXIT_USAGE, &["cluster.seeds", "founders"]);
    for (setting, words) in [
        ("consensus.lease_ms=5", &["consensus.lease_ms", "5", "20"][..]),
        ("consensus.lease_ms=soon", &["consensus.lease_ms", "soon"]),
        ("consensus.read_mode=guess", &["consensus.read_mode", "guess", "quorum"]),
        ("node.colour=red", &["colour"]),
        ("paint.colour=red", &["paint"]),
        ("peer.listen=nowhere", &["peer.listen", "nowhere"]),
        ("cluster.name=", &["cluster.name"]),
    ] {
        expect_failure(program("scatter-node", &["--set", seeds, "--set", setting]), EXIT_USAGE, words);
    }
    let bad = file("bad.toml", "[consensus]\nlease_ms = true\n");
    expect_failure(
        program("scatter-node", &["--config", &bad, "--set", seeds]),
        EXIT_USAGE,
        &["consensus.lease_ms", "bad.toml"],
    );
    let torn = file("torn.toml", "[node\n");
    expect_failure(program("scatter-node", &["--config", &torn, "--set", seeds]), EXIT_USAGE, &["torn.toml"]);
    expect_failure(
        program("scatter-node", &["--config", "/nowhere/at/all.toml"]),
        EXIT_USAGE,
        &["/nowhere/at/all.toml"],
    );
    expect_failure(program("scatter-node", &["--frobnicate"]), EXIT_USAGE, &["--frobnicate"]);
    let mut command = program("scatter-node", &["--set", seeds]);
    command.env("SCATTER_CONSENSUS__LEASE_MS", "-1");
    expect_failure(command, EXIT_USAGE, &["consensus.lease_ms"]);
    for name in ["scatter-gateway", "scatter-admin"] {
        expect_failure(program(name, &["--set", "cluster.seeds="]), EXIT_USAGE, &["cluster.seeds"]);
        expect_failure(program(name, &["--set", "http.listen=here"]), EXIT_USAGE, &["http.listen", "here"]);
    }
}

fn expect_serving(member: &mut Member, id: &str) {
    assert!(member.process().exit_status().is_none(), "{} exited", member.name);
    assert_eq!(member.id(), id);
    put_with_retries(member.http, "still", b"here");
    assert_eq!(get_with_retries(member.http, "still").as_deref(), Some(&b"here"[..]));
}

#[test]
fn second_process_on_data_directory_fails() {
    let mut cluster = Cluster::start(1);
    let id = cluster.nodes[0].id();
    let second = cluster.push_node(&[]);
    let data = cluster.nodes[0].data.display().to_string();
    cluster.nodes[second].set("node.data_dir", &data);
    expect_failure(cluster.nodes[second].command(), EXIT_FAILURE, &["in use by another process", &data]);
    expect_serving(&mut cluster.nodes[0], &id);
    cluster.nodes[0].restart();
    cluster.nodes[0].wait_ready();
    expect_serving(&mut cluster.nodes[0], &id);
}

#[test]
fn port_in_use_is_reported() {
    let mut cluster = Cluster::prepare(0, &[]);
    for key in ["http.listen", "peer.listen"] {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = taken.local_addr().expect("bound").to_string();
        let index = cluster.push_node(&[]);
        cluster.nodes[index].set(key, &address);
        cluster.nodes[index].set("cluster.seeds", "127.0.0.1:1");
        expect_failure(cluster.nodes[index].command(), EXIT_FAILURE, &[&address, key, "in use"]);
    }
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("bound").to_string();
    for name in ["scatter-gateway", "scatter-admin"] {
        expect_failure(
            program(name, &["--set", &format!("http.listen={address}")]),
            EXIT_FAILURE,
            &[&address, "http.listen", "in use"],
        );
    }
}

#[test]
fn unwritable_data_directory_is_reported() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("a-file");
    std::fs::write(&file, "in the way").expect("a file");
    let mut cluster = Cluster::prepare(0, &[]);
    // Try three unusable data directories: a path that is a file, a path whose parent is a file, and a path on a file
    // system that allows no new files. All three are unusable even for the root user.
    for place in [file.clone(), file.join("below"), "/proc/scatter".into()] {
        let index = cluster.push_node(&[]);
        let place = place.display().to_string();
        cluster.nodes[index].set("node.data_dir", &place);
        cluster.nodes[index].set("cluster.seeds", "127.0.0.1:1");
        expect_failure(cluster.nodes[index].command(), EXIT_FAILURE, &[&place]);
    }
    assert_eq!(std::fs::read(&file).expect("the file"), b"in the way");
}
