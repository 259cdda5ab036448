//! Tests `lock`. The command's processes share the output of `scatterctl`, so its end proves that all have exited.

use super::coordination::{Call, ID, Run, kill};
use std::fs::File;
use std::io::Write as _;
use std::os::fd::FromRawFd as _;
use std::os::unix::process::ExitStatusExt as _;
use std::ptr::{null, null_mut};

const HOUR_MS: u64 = 3_600_000;
/// A script that ignores SIGTERM, and has a child and a daemon that do the same.
const STUBBORN: &str = "trap '' TERM; (setsid sleep 100 &); sleep 100 & echo started; wait";

impl Call {
    fn version(self, status: u16, version: &str) {
        self.reply(status, &[("etag", version), ("scatter-group", "1")], "");
    }
}

impl Run {
    pub(super) async fn grant_lock(&mut self, ttl_ms: u64) {
        self.call("POST /v1/sessions").await.grant_session(ttl_ms);
        self.call("PUT /v1/kv/k").await.version(201, "\"7\"");
    }

    async fn holding(script: &str, ttl_ms: u64) -> Self {
        let mut run = Self::start(&["lock", "k", "--", "sh", "-c", script]).await;
        run.grant_lock(ttl_ms).await;
        assert_eq!(run.line().await, "started\n");
        run
    }

    async fn end_session(&mut self) {
        self.call(&format!("DELETE /v1/sessions/{ID}")).await.reply(204, &[], "");
    }

    pub(super) async fn expect(mut self, code: i32, printed: &str, error: &str) {
        self.end_session().await;
        let (status, rest, errors) = self.finish().await;
        assert_eq!((status.code(), rest.as_str()), (Some(code), printed), "{errors}");
        assert!(errors.contains(error), "{errors}");
    }
}

#[tokio::test]
async fn command_gets_the_token_and_decides_the_exit_code() {
    let echo = "echo $SCATTER_FENCING_TOKEN $SCATTER_LOCK_KEY $SCATTER_SESSION; exit 42";
    for (command, code, printed) in [
        (&["sh", "-c", echo][..], 42, format!("7 k {ID}\n").as_str()),
        (&["sh", "-c", "kill $$"], 143, ""),
        (&["sh", "-c", "exit 130"], 130, ""),
        (&["/no/such/program"], 127, ""),
        (&["/"], 126, ""),
    ] {
        let mut run = Run::start(&[&["lock", "k", "--"], command].concat()).await;
        run.grant_lock(HOUR_MS).await;
        run.expect(code, printed, "").await;
    }
}

#[tokio::test]
async fn idempotency_key_changes_only_after_a_false_condition() {
    let mut run = Run::start(&["lock", "k", "--", "echo", "ran"]).await;
    run.call("POST").await.grant_session(HOUR_MS);
    let mut keys = Vec::new();
    for (status, kind) in
        [(504, "outcome-unknown"), (503, "unavailable"), (412, "condition-failed"), (404, "session-not-found")]
    {
        let call = run.call("PUT /v1/kv/k?wait=").await;
        assert!(call.line.ends_with(&format!("&session={ID}")) && call.headers["if-none-match"] == "*");
        keys.push(call.headers["idempotency-key"].clone());
        call.fail(status, kind);
    }
    assert!(keys[0] == keys[1] && keys[1] == keys[2] && keys[2] != keys[3], "{keys:?}");
    // A waiter whose session has ended starts again.
    run.end_session().await;
    run.grant_lock(HOUR_MS).await;
    run.expect(0, "ran\n", "").await;
}

#[tokio::test]
async fn stalled_request_is_repeated_but_stays_in_the_queue() {
    let test = async |status: u16, answered: usize| {
        let mut run = Run::start(&["lock", "k", "--value", "", "--timeout", "1m", "--", "echo", "ran"]).await;
        run.call("POST").await.grant_session(HOUR_MS);
        let original = run.call("PUT").await;
        let read = run.call("GET").await;
        if status == 404 {
            read.fail(status, "key-not-found")
        } else {
            read.version(status, "\"7\"")
        }
        let mut requests = vec![original, run.call("PUT").await];
        assert_eq!(requests[0].headers["idempotency-key"], requests[1].headers["idempotency-key"]);
        requests.remove(answered).version(201, "\"7\"");
        run.expect(0, "ran\n", "").await;
    };
    tokio::join!(test(200, 0), test(200, 1), test(404, 1));
}

#[tokio::test]
async fn command_does_not_start_without_the_lock() {
    for (status, kind, code) in [(412, "condition-failed", 4), (504, "outcome-unknown", 6), (403, "forbidden", 8)] {
        let mut run = Run::start(&["lock", "k", "--no-wait", "--", "echo", "ran"]).await;
        run.call("POST").await.grant_session(HOUR_MS);
        run.call("PUT /v1/kv/k?session=").await.fail(status, kind);
        run.expect(code, "", "").await;
    }
}

#[tokio::test]
async fn command_does_not_start_on_an_outdated_grant() {
    let mut run = Run::start(&["lock", "k", "--no-wait", "--timeout", "3s", "--", "echo", "ran"]).await;
    run.call("POST").await.grant_session(2_000);
    let request = run.call("PUT /v1/kv/k").await;
    // The third keep-alive is sent after more than half of the time to live.
    for _ in 0..3 {
        run.call("PUT /v1/sessions").await;
    }
    request.version(201, "\"7\"");
    run.expect(6, "", "not started").await;
}

#[tokio::test]
async fn signal_ends_the_wait_and_the_session() {
    let mut run = Run::start(&["lock", "k", "--", "true"]).await;
    run.call("POST").await.grant_session(HOUR_MS);
    run.call("PUT").await;
    run.signal(libc::SIGTERM);
    run.end_session().await;
    assert_eq!(run.finish().await.0.signal(), Some(libc::SIGTERM));
}

#[tokio::test]
async fn signal_reaches_the_command() {
    let run = Run::holding("trap 'kill -KILL $!; exit 33' USR1; sleep 100 & echo started; wait", HOUR_MS).await;
    run.signal(libc::SIGUSR1);
    run.expect(33, "", "").await;
}

#[tokio::test]
async fn lost_key_ends_the_command() {
    let script = "sleep 100 & trap 'echo cleanup; exit' TERM; echo started; wait";
    let mut run = Run::holding(script, HOUR_MS).await;
    run.call("GET").await.reply(304, &[], "");
    run.call("GET").await.fail(503, "unavailable");
    run.call("GET").await.version(200, "\"8\"");
    run.expect(9, "cleanup\n", "overwritten").await;
    let mut run = Run::holding(script, HOUR_MS).await;
    run.call("GET").await.fail(404, "key-not-found");
    run.expect(9, "cleanup\n", "deleted").await;
}

#[tokio::test]
async fn command_outlives_the_ttl_but_not_the_session() {
    let mut run = Run::holding(STUBBORN, 9_000).await;
    for _ in 0..3 {
        run.call("PUT /v1/sessions").await.grant_session(9_000);
    }
    run.call("PUT /v1/sessions").await.fail(404, "session-not-found");
    run.wait_for_error("sent SIGTERM to 3 processes").await;
    run.wait_for_error("sent SIGKILL to 3 processes").await;
    run.expect(9, "", "session-not-found").await;
}

#[tokio::test]
async fn silent_gateway_ends_the_command() {
    Run::holding(STUBBORN, 9_000).await.expect(9, "", "no keep-alive was confirmed").await;
}

#[tokio::test]
async fn command_does_not_outlive_a_killed_scatterctl() {
    let mut run = Run::holding(STUBBORN, HOUR_MS).await;
    run.signal(libc::SIGKILL);
    run.wait_for_error("sent SIGKILL to 3 processes").await;
    assert_eq!(run.line().await, "");
}

/// Runs `scatterctl` in its own process group on a new terminal, and returns the other side of that terminal.
pub(super) async fn start_on_terminal(line: &[&str]) -> (Run, File) {
    let (mut keyboard, mut terminal) = (0, 0);
    // SAFETY: the pointers are valid or null, and nothing else owns the new descriptors.
    let (keyboard, terminal) = unsafe {
        assert_eq!(libc::openpty(&raw mut keyboard, &raw mut terminal, null_mut(), null(), null()), 0);
        (File::from_raw_fd(keyboard), File::from_raw_fd(terminal))
    };
    // SAFETY: between fork and exec, the closure makes only async-signal-safe calls.
    let attach = |command: &mut tokio::process::Command| unsafe {
        command.stdin(terminal).pre_exec(|| {
            libc::signal(libc::SIGINT, libc::SIG_DFL);
            libc::setsid();
            libc::ioctl(0, libc::TIOCSCTTY, 0);
            Ok(())
        });
    };
    (Run::start_with(line, attach).await, keyboard)
}

pub(super) fn has_echo(keyboard: &File) -> bool {
    let settings = std::process::Command::new("stty").arg("-a").stdin(keyboard.try_clone().expect("a copy")).output();
    super::text(&settings.expect("stty runs").stdout).contains(" echo ")
}

async fn on_terminal(command: &[&str]) -> (Run, File) {
    let (mut run, keyboard) = start_on_terminal(&[&["lock", "k", "--"], command].concat()).await;
    run.grant_lock(HOUR_MS).await;
    (run, keyboard)
}

#[tokio::test]
async fn lost_lock_restores_the_terminal() {
    let (mut run, keyboard) = on_terminal(&["sh", "-c", "stty -echo && echo started && exec cat"]).await;
    assert_eq!(run.line().await, "started\n");
    run.call("GET").await.fail(404, "key-not-found");
    run.call("DELETE").await;
    assert!(has_echo(&keyboard));
}

#[tokio::test]
async fn command_reads_the_terminal_and_gets_ctrl_c() {
    let (mut run, mut keyboard) = on_terminal(&["cat"]).await;
    keyboard.write_all(b"typed\n").expect("written");
    assert_eq!(run.line().await, "typed\n");
    keyboard.write_all(b"\x03").expect("written");
    run.end_session().await;
    assert_eq!(run.finish().await.0.signal(), Some(libc::SIGINT));
}

#[tokio::test]
async fn background_process_finishes_under_the_lock() {
    let (mut run, mut keyboard) = on_terminal(&["sh", "-c", "head -n 1 </dev/tty & exit 42"]).await;
    run.wait_for_error("still holding the lock for 1 process").await;
    keyboard.write_all(b"finished\n").expect("written");
    run.expect(42, "finished\n", "").await;
}

#[tokio::test]
async fn ctrl_c_or_a_lost_lock_ends_background_processes() {
    for code in [0, 9] {
        let (mut run, mut keyboard) = on_terminal(&["sh", "-c", "trap '' INT; sleep 100 &"]).await;
        run.wait_for_error("still holding the lock").await;
        if code == 0 {
            keyboard.write_all(b"\x03").expect("written");
        } else {
            run.call("GET").await.fail(404, "key-not-found");
        }
        run.expect(code, "", "sent SIGTERM to 1 process").await;
    }
}

#[tokio::test]
async fn service_behind_two_shells_shuts_down_at_its_own_pace() {
    let service = "trap 'kill -KILL $!; exec head -n 1' TERM; sleep 100 & echo started; wait";
    let shell = ["sh", "-c", r#""$@"; echo continued"#, "sh"];
    let (mut run, mut keyboard) = on_terminal(&[&shell[..], &shell, &["sh", "-c", service]].concat()).await;
    assert_eq!(run.line().await, "started\n");
    run.signal(libc::SIGTERM);
    run.wait_for_error("sent SIGTERM to 1 process").await;
    run.wait_for_error("still holding the lock").await;
    keyboard.write_all(b"stopped\n").expect("written");
    run.expect(143, "stopped\n", "").await;
}

#[tokio::test]
async fn second_signal_does_not_keep_the_first_from_the_orphans() {
    let script = "sleep 100 & trap 'echo stopping' TERM; trap 'trap - TERM; kill $$' USR1; echo started
                  while :; do wait; done";
    let mut run = Run::holding(script, HOUR_MS).await;
    run.signal(libc::SIGTERM);
    assert_eq!(run.line().await, "stopping\n");
    run.signal(libc::SIGUSR1);
    run.expect(143, "", "sent SIGTERM to 1 process").await;
}

#[tokio::test]
async fn each_signal_reaches_the_command_once() {
    let script = "trap '' USR1; sleep 100 & trap 'echo one' USR1; trap 'echo two' USR2; echo started
                  while :; do wait; done";
    for launcher in ["env", "setsid"] {
        let (mut run, _keyboard) = on_terminal(&[launcher, "sh", "-c", script]).await;
        assert_eq!(run.line().await, "started\n");
        run.signal(libc::SIGUSR1);
        assert_eq!(run.line().await, "one\n");
        // While `scatterctl` is paused, it cannot send a duplicate early enough to merge with the original.
        if launcher == "env" {
            run.signal(libc::SIGSTOP);
        }
        kill(-run.pid(), libc::SIGUSR1);
        assert_eq!(run.line().await, "one\n");
        run.signal(libc::SIGCONT);
        for (signal, line) in [(libc::SIGUSR2, "two\n"), (libc::SIGUSR2, "two\n"), (libc::SIGUSR1, "one\n")] {
            run.signal(signal);
            assert_eq!(run.line().await, line, "{launcher}");
        }
    }
}

#[tokio::test]
async fn killed_supervisor_leaves_no_process_at_the_release() {
    let mut run = Run::holding("setsid sleep 100 & echo started; echo $PPID; echo $!; wait", HOUR_MS).await;
    let (supervisor, daemon) = (run.line().await, run.line().await);
    kill(supervisor.trim().parse().expect("a PID"), libc::SIGKILL);
    let release = run.call("DELETE").await;
    assert!(!std::path::Path::new("/proc").join(daemon.trim()).exists());
    release.reply(204, &[], "");
    let (status, _, errors) = run.finish().await;
    assert!(status.code() == Some(1) && errors.contains("sent SIGKILL to"), "{status}: {errors}");
}

#[tokio::test]
async fn full_standard_error_does_not_stop_keep_alives() {
    let fill = "dd if=/dev/zero of=/dev/fd/3 oflag=nonblock 3>&2 2>/dev/null; echo started; exec sleep 100";
    let mut run = Run::holding(fill, 9_000).await;
    for _ in 0..3 {
        run.call("PUT /v1/sessions").await.fail(503, "unavailable");
    }
}
