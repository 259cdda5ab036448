//! Servers keep running when their log output cannot be written.

use scatter_e2e::cluster::{Cluster, Member, get_with_retries, put_with_retries};
use scatter_e2e::{http, wait};
use std::fs::File;
use std::io::{PipeReader, PipeWriter, Write};
use std::os::fd::AsRawFd;
use std::process::Stdio;

const DROPPED_LINES: &str = "scatter_log_lines_dropped_total";

/// Returns a pipe whose buffer is full.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = std::io::pipe().expect("a pipe");
    // SAFETY: the descriptor is open, and `F_GETPIPE_SZ` takes no pointer.
    let bytes = unsafe { libc::fcntl(writer.as_raw_fd(), libc::F_GETPIPE_SZ) };
    writer.write_all(&vec![b'\n'; usize::try_from(bytes).expect("a size")]).expect("the pipe is filled");
    (reader, writer)
}

/// Starts nodes, a gateway and an admin server. `stderr` supplies the standard error of each.
fn start(nodes: usize, mut stderr: impl FnMut() -> Stdio) -> Cluster {
    let mut cluster = Cluster::prepare(nodes, &[]);
    cluster.prepare_gateway();
    cluster.prepare_admin();
    cluster.members().for_each(|member| member.start_with_stderr(stderr()));
    cluster.members().for_each(Member::wait_ready);
    cluster
}

fn expect_clean_exits(cluster: &mut Cluster) {
    for member in cluster.members() {
        assert_eq!(member.terminate().code(), Some(0), "{}", member.name);
    }
}

/// Pauses the leader until another node is elected. The election causes log output on every node.
fn force_election(cluster: &mut Cluster) {
    let old = cluster.leader();
    cluster.nodes[old].process().pause();
    assert_ne!(cluster.leader_without(&[old]), old);
    cluster.nodes[old].process().resume();
    let address = cluster.addresses()[old];
    put_with_retries(address, "after", b"an election");
    assert_eq!(get_with_retries(address, "after").as_deref(), Some(&b"an election"[..]));
}

#[test]
fn servers_survive_closed_log_pipe() {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    let mut cluster = start(3, || writer.try_clone().expect("a second handle").into());
    drop((reader, writer));
    force_election(&mut cluster);
    wait::until_true("dropped log lines are counted", || {
        cluster.addresses().into_iter().any(|node| http::metric(node, DROPPED_LINES).is_some_and(|lines| lines > 0))
    });
    expect_clean_exits(&mut cluster);
}

#[test]
fn full_log_pipe_does_not_block_servers() {
    let (reader, writer) = full_pipe();
    let mut cluster = start(3, || writer.try_clone().expect("a second handle").into());
    force_election(&mut cluster);
    expect_clean_exits(&mut cluster);
    // A node with an invalid setting exits even though it cannot print the error.
    let member = &mut cluster.nodes[0];
    member.set("consensus.lease_ms", "soon");
    member.start_with_stderr(writer.into());
    assert_eq!(member.wait().code(), Some(2));
    drop(reader);
}

#[test]
fn servers_start_with_unwritable_log() {
    let mut cluster = start(1, || File::options().write(true).open("/dev/full").expect("/dev/full opens").into());
    for member in cluster.members() {
        assert!(http::metric(member.http, DROPPED_LINES).is_some_and(|lines| lines > 0), "{}", member.name);
    }
    expect_clean_exits(&mut cluster);
}

#[test]
fn servers_survive_hangup_and_log_rotation_signals() {
    let mut cluster = Cluster::start(1);
    cluster.start_gateway();
    cluster.start_admin();
    for member in cluster.members() {
        for signal in [libc::SIGHUP, libc::SIGUSR1, libc::SIGUSR2, libc::SIGPIPE] {
            member.process().signal(signal).expect("a running process");
            member.wait_ready();
        }
    }
    expect_clean_exits(&mut cluster);
}
