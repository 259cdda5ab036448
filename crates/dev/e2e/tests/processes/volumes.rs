//! A node on an unusable volume logs one error line and exits without changing its data.

use scatter_e2e::cluster::{Cluster, Member, get_with_retries, put_with_retries};
use scatter_e2e::small_disk;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const DISK_MEBIBYTES: u32 = 64;

/// Settings that let a node run on the small disk.
const SMALL: [(&str, &str); 2] = [("storage.segment_bytes", "1048576"), ("storage.memtable_bytes", "1048576")];

/// Returns the paths and contents of all files under a directory.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.append(&mut files(&path));
        } else {
            let bytes = std::fs::read(&path).expect("a file");
            found.insert(path, bytes);
        }
    }
    found
}

/// Checks that the node exits with one error line that contains all of `words`, and leaves its data unchanged.
fn expect_startup_failure(mut command: Command, data: &Path, words: &[&str]) {
    let before = files(data);
    let output = command.stdin(Stdio::null()).output().expect("the program starts");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    let errors: Vec<&str> = stderr.lines().filter(|line| line.contains("ERROR")).collect();
    assert!(errors.len() == 1 && words.iter().all(|word| errors[0].contains(word)), "{stderr}");
    assert!(files(data) == before, "the node changed its files");
}

/// Starts the node, writes one key and stops the node.
fn prepare(node: &mut Member) {
    node.start();
    node.wait_ready();
    put_with_retries(node.http, "kept", b"here");
    assert!(node.terminate().success());
}

fn expect_data_intact(node: &mut Member) {
    node.start();
    node.wait_ready();
    assert_eq!(get_with_retries(node.http, "kept").as_deref(), Some(&b"here"[..]));
}

#[test]
fn read_only_volume_is_reported_and_unchanged() {
    let Some(disk) = small_disk::enter("volumes::read_only_volume_is_reported_and_unchanged", DISK_MEBIBYTES) else {
        return;
    };
    let mut cluster = Cluster::prepare(1, &SMALL);
    let node = &mut cluster.nodes[0];
    node.data = disk.join("data");
    node.set("node.data_dir", &node.data.display().to_string());
    prepare(node);
    let mount = |how: &str| {
        // The current options name the owner's ID outside the user namespace, so `mount` must not repeat them.
        let options = format!("remount,{how}");
        let status = Command::new("mount").args(["--options-mode=ignore", "-o", &options]).arg(&disk).status();
        assert!(status.expect("mount").success());
    };
    mount("ro");
    expect_startup_failure(node.command(), &node.data, &["ead-only", &node.data.display().to_string()]);
    mount("rw");
    expect_data_intact(node);
}

#[test]
fn full_volume_is_reported() {
    let Some(disk) = small_disk::enter("volumes::full_volume_is_reported", DISK_MEBIBYTES) else { return };
    let data = disk.join("data");
    std::fs::create_dir(&data).expect("a directory");
    let ballast = disk.join("ballast");
    drop(std::fs::write(&ballast, vec![1; (DISK_MEBIBYTES as usize + 1) << 20]));
    let mut cluster = Cluster::prepare(1, &SMALL);
    let node = &mut cluster.nodes[0];
    node.set("node.data_dir", &data.display().to_string());
    let output = node.command().stdin(Stdio::null()).output().expect("the program starts");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    let errors: Vec<&str> = stderr.lines().filter(|line| line.contains("ERROR")).collect();
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(
        errors.len() == 1 && errors[0].contains("is full") && errors[0].contains(&data.display().to_string()),
        "{stderr}"
    );
    std::fs::remove_file(&ballast).expect("the ballast file is removed");
    prepare(node);
}

#[test]
fn volume_of_other_user_is_reported_and_unchanged() {
    let mut cluster = Cluster::prepare(1, &SMALL);
    let node = &mut cluster.nodes[0];
    prepare(node);
    let (data, mut command) = (node.data.display().to_string(), node.command());
    let change_files = |program: &str, argument: &str| {
        assert!(Command::new(program).args(["-R", argument, &data]).status().expect("the program starts").success());
    };
    let mut words = vec!["ermission denied", &data];
    if std::fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0) {
        // The node runs as root without the capability to ignore file modes. Another user may be unable to read the
        // executable or its shared libraries.
        change_files("chown", "65532");
        let mut restricted = Command::new("setpriv");
        restricted.args(["--bounding-set=-dac_override", "--inh-caps=-dac_override"]);
        restricted.arg(command.get_program()).args(command.get_args());
        command = restricted;
        words.push("belongs to user 65532");
    } else {
        // Only root can change a file's owner, so the test removes its own write permission instead.
        change_files("chmod", "u-w");
    }
    expect_startup_failure(command, &node.data, &words);
    change_files("chmod", "u+w");
    expect_data_intact(node);
}
