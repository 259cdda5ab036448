//! Tests `scatterctl backup` and `scatterctl restore` against a mock gateway.

mod create;
mod follow;
mod history;
mod mock;
mod restore;
mod s3;
mod undo;

use mock::{Data, Fault, Mock};
use parking_lot::Mutex;
use serde_json::Value;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use tokio::process::{Child, Command};

/// Returns the keys of most tests. The backup in `format-1` has the same keys.
fn sample() -> Data {
    let special: [(&[u8], &[u8], _); 4] = [
        (b"binary/\xff\x00", b"\xfe\x00\n", None),
        ("text/é \"\\".as_bytes(), b"two\nlines", None),
        (b"empty", b"", None),
        (b"lease", b"owner", Some(89_015)),
    ];
    let plain = (0..20).flat_map(|nth| [format!("users/{nth}"), format!("flat{nth}")]);
    let plain = plain.map(|key| (key.clone().into(), (key.to_uppercase().into(), None)));
    special.into_iter().map(|(key, value, ttl_ms)| (key.into(), (value.into(), ttl_ms))).chain(plain).collect()
}

/// A mock server and a working directory, in which `t` is the usual target.
struct Setup {
    mock: Arc<Mutex<Mock>>,
    url: String,
    dir: tempfile::TempDir,
}

impl Setup {
    async fn new() -> Self {
        let mock = Arc::new(Mutex::new(Mock { data: sample(), cluster: "first", version: 100, ..Mock::default() }));
        Self { url: mock::serve(mock.clone()).await, mock, dir: tempfile::tempdir().expect("a directory") }
    }

    fn path(&self, name: impl AsRef<str>) -> PathBuf {
        self.dir.path().join(name.as_ref())
    }

    /// Starts `scatterctl` with the arguments in `line`, after the shell commands in `prelude`.
    fn spawn(&self, prelude: &str, line: &str) -> Child {
        self.command(prelude, line).spawn().expect("sh starts")
    }

    fn command(&self, prelude: &str, line: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &format!("{prelude}\nexec \"$0\" {line}"), env!("CARGO_BIN_EXE_scatterctl")]);
        command.env_clear().env("HOME", self.dir.path()).current_dir(&self.dir);
        command.envs([("SCATTER_GATEWAY", &self.url), ("AWS_ENDPOINT_URL", &self.url)]);
        command.envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret"), ("AWS_MAX_ATTEMPTS", "2")]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command
    }

    async fn expect(&self, code: i32, line: &str, message: &str) {
        finish(self.spawn("", line), Some(code), message).await;
    }

    async fn json(&self, line: &str) -> Value {
        serde_json::from_slice(&finish(self.spawn("", &format!("{line} -o json")), Some(0), "").await).expect("JSON")
    }

    /// Creates a backup, and returns its location.
    async fn create(&self, arguments: &str) -> String {
        self.json(&format!("backup create {arguments}")).await["location"].as_str().expect("a location").to_owned()
    }

    /// Returns one field of each backup in a target.
    async fn list(&self, target: &str, field: &str) -> Vec<String> {
        let list = self.json(&format!("backup list {target}")).await;
        let backups = list["backups"].as_array().expect("a list").iter();
        backups.map(|backup| backup[field].as_str().expect("a string").to_owned()).collect()
    }

    fn inject(&self, text: &str, faults: &[Fault]) {
        self.mock.lock().faults.extend(faults.iter().map(|fault| (text.to_owned(), *fault)));
    }

    fn requests(&self, text: &str) -> Vec<String> {
        self.mock.lock().log.iter().filter(|line| line.contains(text)).cloned().collect()
    }

    fn take_data(&self) -> Data {
        std::mem::take(&mut self.mock.lock().data)
    }

    async fn wait_for_request(&self, text: &str) {
        mock::wait_until(text, || !self.requests(text).is_empty()).await;
    }

    async fn wait_for_faults(&self) {
        mock::wait_for_faults(&self.mock).await;
    }
}

/// Checks a process's exit code, and that it printed `message`. Returns its standard output.
async fn finish(child: Child, code: Option<i32>, message: &str) -> Vec<u8> {
    let run = child.wait_with_output().await.expect("scatterctl exits");
    let text = String::from_utf8_lossy(&run.stderr) + String::from_utf8_lossy(&run.stdout);
    assert!(run.status.code() == code && text.contains(message), "expected {code:?} and `{message}`: {run:?}");
    run.stdout
}

fn signal(child: &Child, signal: libc::c_int) {
    // SAFETY: no pointers are passed. The child has not been reaped, so the ID is still its own.
    assert_eq!(unsafe { libc::kill(child.id().expect("running").cast_signed(), signal) }, 0);
}
