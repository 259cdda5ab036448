//! `backup undo` with scripted changes. Most versions are far from the clock, so they tell no time.

use crate::backup::follow::{put, sample_with};
use crate::backup::mock::Fault::{Delay, Hang};
use crate::backup::{Setup, finish, signal};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::Write as _;
use std::os::fd::FromRawFd as _;
use std::ptr::null_mut;
use std::time::{Duration, SystemTime};

const WRITE: &str = "PUT /v1/kv/";

fn delete(key: &str, version: u64) -> Value {
    json!({ "key": key, "version": version, "deleted": "request" })
}

/// Returns the times of two restore points, between which `users/1` was deleted.
async fn damage(setup: &Setup) -> [String; 2] {
    let from = setup.follow_once("t").await;
    setup.deliver(200, &[delete("users/1", 200)]);
    let to = setup.follow_once("t").await;
    setup.take_data();
    [from, to]
}

/// Runs transactions with the versions 201, 202 and so on. Returns the command that undoes them.
async fn transactions(setup: &Setup, all: &[&[&str]]) -> String {
    let from = setup.follow_once("t").await;
    let puts = Vec::from_iter((201..).zip(all).flat_map(|(at, keys)| keys.iter().map(move |key| (*key, at))));
    setup.deliver(300, &Vec::from_iter(puts.iter().map(|(key, version)| put(key, *version))));
    let to = setup.follow_once("t").await;
    setup.take_data();
    puts.into_iter().for_each(|(key, version)| write(setup, key, "bad", version));
    format!("backup undo t --from {from} --to {to}")
}

fn write(setup: &Setup, key: &str, value: &str, version: u64) {
    let mut mock = setup.mock.lock();
    mock.data.insert(key.into(), (value.into(), None));
    mock.writes.insert(key.into(), version);
}

fn values(setup: &Setup) -> String {
    Vec::from_iter(setup.mock.lock().data.values().map(|(value, _)| String::from_utf8_lossy(value))).join(" ")
}

#[tokio::test]
async fn later_write_prevents_all_writes_unless_a_partial_undo_is_requested() {
    // The second write happens to restore the earlier value, as a transfer to a third account can.
    for (later, message, code) in [("later", "skip    users/2", 4), ("USERS/2", "`users/1` changed together", 0)] {
        let setup = Setup::new().await;
        let undo = transactions(&setup, &[&["users/1", "users/2"], &["users/3"]]).await;
        write(&setup, "users/2", later, 400);
        for options in [" --dry-run", ""] {
            setup.expect(4, &format!("{undo}{options}"), message).await;
        }
        assert_eq!(values(&setup), format!("bad {later} bad"));
        setup.expect(code, &format!("{undo} --partial"), "restored 2 keys").await;
        assert_eq!(values(&setup), format!("USERS/1 {later} USERS/3"));
    }
}

#[tokio::test]
async fn keys_that_changed_together_are_reverted_at_once_and_only_once() {
    let setup = Setup::new().await;
    let undo = transactions(&setup, &[&["users/1", "users/2"], &["users/2", "new"], &["users/3"]]).await;
    setup.expect(0, &undo, "restored 3 keys and deleted 1 key").await;
    setup.expect(0, &undo, "restored 0 keys and deleted 0 keys").await;
    assert_eq!(values(&setup), "USERS/1 USERS/2 USERS/3");
    assert_eq!([setup.requests("POST /v1/txn").len(), setup.requests(WRITE).len()], [1, 1]);
}

#[tokio::test]
async fn write_after_the_check_divides_no_transaction() {
    let setup = Setup::new().await;
    let undo = transactions(&setup, &[&["users/1", "users/2"], &["users/2", "users/3"], &["users/4"]]).await;
    // The transaction waits until the test removes the second fault.
    setup.inject("POST /v1/txn", &[Delay]);
    setup.inject("no request", &[Hang]);
    let undo = setup.spawn("", &undo);
    setup.wait_for_request("POST /v1/txn").await;
    write(&setup, "users/1", "later", 400);
    setup.mock.lock().faults.clear();
    finish(undo, Some(4), "skipped 3 keys").await;
    assert_eq!(values(&setup), "later bad bad USERS/4");
}

#[tokio::test]
async fn set_that_exceeds_a_transaction_needs_a_partial_undo() {
    for (count, code, message) in [(500, 0, "deleted 500 keys"), (501, 4, "more than one transaction can revert")] {
        let (setup, keys) = (Setup::new().await, Vec::from_iter((0..count).map(|nth| format!("new/{nth}"))));
        let undo = transactions(&setup, &[&Vec::from_iter(keys.iter().map(String::as_str))]).await;
        setup.expect(code, &undo, message).await;
        assert_eq!(setup.take_data().len(), if code == 0 { 0 } else { count });
    }
}

#[tokio::test]
async fn prefix_divides_no_transaction_unless_a_partial_undo_is_requested() {
    for (options, expected) in
        [("--partial", "bad bad bad USERS/1 USERS/2"), ("--prefix flat1", "FLAT1 bad bad USERS/1 USERS/2")]
    {
        let setup = Setup::new().await;
        let undo = transactions(&setup, &[&["users/1", "flat1"], &["users/2"], &["flat2", "flat3"]]).await;
        let message = "`users/1` changed together with a key that --prefix does not select";
        for options in ["--dry-run", ""] {
            setup.expect(4, &format!("{undo} --prefix users/ {options}"), message).await;
        }
        assert_eq!(values(&setup), "bad bad bad bad bad");
        setup.expect(0, &format!("{undo} --prefix users/2"), "restored 1 key").await;
        setup.expect(0, &format!("{undo} --prefix users/ {options}"), "restored").await;
        assert_eq!(values(&setup), expected);
    }
}

#[tokio::test]
async fn changes_in_a_gap_form_one_set() {
    let setup = Setup::new().await;
    let from = setup.follow_once("t").await;
    let mut data = sample_with(&[]);
    data.retain(|key, _| key != b"users/1" && key != b"flat1");
    let to = setup.follow_after_gap("t", data).await;
    setup.take_data();
    let undo = format!("backup undo t --from {from} --to {to}");
    setup.expect(4, &format!("{undo} --prefix users/"), "does not select (all changes in a gap").await;
    assert_eq!(values(&setup), "");
    setup.expect(0, &undo, "restored 2 keys").await;
    assert_eq!([setup.requests("POST /v1/txn").len(), setup.requests(WRITE).len()], [1, 0]);
}

#[tokio::test]
async fn damage_inside_the_period_needs_a_partial_undo() {
    for is_missing in [false, true] {
        let setup = Setup::new().await;
        let [from, _] = damage(&setup).await;
        setup.follow_once("t").await;
        let mut data = sample_with(&[]);
        data.retain(|key, _| key != b"users/1");
        let to = setup.follow_after_gap("t", data).await;
        setup.take_data();
        let mut files = fs::read_dir(setup.path(&setup.chains("t", "location").await[0])).unwrap().map(Result::unwrap);
        let path = files.find(|file| file.file_name().to_string_lossy().starts_with("00000002-")).unwrap().path();
        if is_missing { fs::remove_file(path) } else { fs::write(path, "damaged") }.unwrap();
        let undo = format!("backup undo t --from {from} --to {to}");
        setup.expect(4, &undo, "damage that hides which keys changed together").await;
        assert_eq!(values(&setup), "");
        setup.expect(0, &format!("{undo} --partial"), "restored 1 key").await;
    }
}

#[tokio::test]
async fn keys_in_doubt_at_either_end_are_listed_and_can_be_included() {
    let setup = Setup::new().await;
    let [first, _] = damage(&setup).await;
    setup.deliver(300, &[delete("users/2", 300)]);
    let third = setup.follow_once("t").await;
    setup.deliver(400, &[delete("users/3", 400)]);
    setup.follow_once("t").await;
    setup.take_data();
    let [from, to] = [first, third]
        .map(|time| humantime::format_rfc3339(humantime::parse_rfc3339(&time).unwrap() + Duration::from_millis(1)));
    let undo = format!("backup undo t --from {from} --to {to}");
    setup.expect(4, &undo, "--include-doubtful); nothing was written").await;
    assert!(setup.take_data().is_empty());
    setup.expect(4, &format!("{undo} --partial"), "doubt   users/1\ndoubt   users/3\nrestored 1 key").await;
    assert_eq!(Vec::from_iter(setup.take_data().into_keys()), [b"users/2"]);
    setup.expect(0, &format!("{undo} --include-doubtful"), "restored 3 keys").await;
}

#[tokio::test]
async fn key_that_was_deleted_again_after_the_period_stays_deleted() {
    let setup = Setup::new().await;
    let [from, to] = damage(&setup).await;
    setup.deliver(300, &[put("users/1", 250), delete("users/1", 300)]);
    setup.follow_once("t").await;
    setup.take_data();
    setup.expect(4, &format!("backup undo t --from {from} --to {to}"), "skip    users/1").await;
    setup.expect(4, &format!("backup undo t --from {from} --to {to} --partial"), "skip    users/1").await;
    setup.expect(2, &format!("backup undo t --from {from} --to latest"), "unfinished undo").await;
}

#[tokio::test]
async fn absent_key_is_in_doubt_if_the_backup_lacks_later_changes() {
    for (has_gap, message) in [(true, "deleted again, because the backup has a gap"), (false, "is damaged")] {
        let setup = Setup::new().await;
        let [from, to] = damage(&setup).await;
        if has_gap {
            let mut data = sample_with(&[]);
            data.retain(|key, _| key != b"users/1");
            setup.follow_after_gap("t", data).await;
        } else {
            setup.deliver(300, &[put("users/1", 250), delete("users/1", 300)]);
            setup.follow_once("t").await;
            let files = fs::read_dir(setup.path(&setup.chains("t", "location").await[0])).unwrap().map(Result::unwrap);
            let last =
                files.filter(|file| file.file_name().to_string_lossy().starts_with("0000000")).map(|it| it.path());
            fs::write(last.max().unwrap(), "damaged").unwrap();
        }
        setup.take_data();
        let undo = format!("backup undo t --from {from} --to {to}");
        setup.expect(4, &undo, message).await;
        setup.expect(4, &format!("{undo} --partial"), "doubt   users/1").await;
        assert_eq!(values(&setup), "");
        setup.expect(0, &format!("{undo} --include-doubtful"), "restored 1 key").await;
    }
}

#[tokio::test]
async fn interrupted_undo_continues_only_with_absolute_times() {
    let setup = Setup::new().await;
    let [from, to] = damage(&setup).await;
    let period = format!("--from {from} --to {to}");
    let run = |options: &str| setup.spawn("export TZ=UTC", &format!("backup undo t {options}"));
    for (how, code) in [(libc::SIGKILL, None), (libc::SIGTERM, Some(1))] {
        setup.inject(WRITE, &[Hang]);
        let undo = run(&format!("--from {from} --to latest"));
        setup.wait_for_faults().await;
        signal(&undo, how);
        finish(undo, code, &format!("{period}\nfound up to 1 key to restore")).await;
    }
    let later = setup.follow_once("t").await;
    setup.take_data();
    finish(run(&format!("{period} --prefix other/")), Some(0), "restored 0 keys").await;
    finish(run(&format!("--from {from} --to latest --prefix users/")), Some(2), &period).await;
    finish(run(&period), Some(0), "restored 1 key").await;
    setup.take_data();
    finish(run(&format!("--from {from} --to latest")), Some(0), &later).await;
}

#[tokio::test]
async fn relative_start_does_not_revert_earlier_repairs() {
    let setup = Setup::new().await;
    let [from, to] = damage(&setup).await;
    setup.inject(WRITE, &[Hang]);
    let mut undo = setup.spawn("", &format!("backup undo t --from {from} --to {to} --prefix users/"));
    setup.wait_for_faults().await;
    undo.kill().await.unwrap();
    let _follower = setup.follow("t");
    setup.expect(2, "backup undo t --from '1ms ago' --to now", "revert the repairs").await;
    setup.expect(0, "backup undo t --from '1ms ago' --to now --prefix other/", "restored 0 keys").await;
}

#[tokio::test]
async fn versions_from_the_clock_divide_the_changes_between_two_restore_points() {
    let setup = Setup::new().await;
    let from = humantime::parse_rfc3339(&setup.follow_once("t").await).unwrap() + Duration::from_millis(1);
    let version = u64::try_from(from.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_micros()).unwrap() + 1;
    setup.deliver(version, &[delete("users/1", version)]);
    setup.follow_once("t").await;
    setup.take_data();
    let [from, to] = [from - Duration::from_millis(1), from].map(humantime::format_rfc3339);
    setup.expect(0, &format!("backup undo t --from {from} --to {to}"), "restored 0 keys").await;
    setup.expect(0, &format!("backup undo t --from {to} --to latest"), "restored 1 key").await;
}

#[tokio::test]
async fn undo_warns_of_damage_that_it_may_miss() {
    let setup = Setup::new().await;
    let [from, _] = damage(&setup).await;
    for warning in ["any later bad writes remain", "no key that starts with `usres/`"] {
        setup.expect(0, &format!("backup undo t --from {from} --to latest --prefix usres/"), warning).await;
    }
}

#[tokio::test]
async fn undo_asks_on_a_terminal_unless_a_script_runs_it() {
    let setup = Setup::new().await;
    let [from, to] = damage(&setup).await;
    for (is_typed, option, answer, code) in
        [(true, "", "no", 1), (true, "", "yes", 0), (true, "--yes", "no", 0), (false, "", "no", 0)]
    {
        let (mut keyboard, mut terminal) = (0, 0);
        // SAFETY: the pointers are valid or null, and nothing else owns the new descriptors.
        let [mut keyboard, _terminal] = unsafe {
            assert_eq!(libc::openpty(&raw mut keyboard, &raw mut terminal, null_mut(), null_mut(), null_mut()), 0);
            [File::from_raw_fd(keyboard), File::from_raw_fd(terminal)]
        };
        writeln!(keyboard, "{answer}").unwrap();
        let line = format!("backup undo t --from {from} --to {to} {option} <>/dev/fd/{terminal} 2>&0");
        let mut command = setup.command("", &line);
        if is_typed {
            // An interactive shell does the same.
            command.process_group(0);
        }
        finish(command.spawn().unwrap(), Some(code), "").await;
        assert_eq!(setup.take_data().len(), usize::from(code == 0));
    }
}
