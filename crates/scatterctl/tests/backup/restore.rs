//! `restore` and `backup verify`.

use crate::backup::mock::Fault::{Disconnect, Hang, Problem, Proxy};
use crate::backup::mock::{Data, position};
use crate::backup::{Setup, finish, sample, signal};
use aws_lc_rs::digest::{SHA256, digest};
use std::fs;
use std::time::SystemTime;

const LAST_FILE: &str = "00003-00000.jsonl.zst";

/// Returns an empty cluster and the location of a backup of the sample.
async fn backed_up() -> (Setup, String) {
    let setup = Setup::new().await;
    let backup = setup.create("t").await;
    setup.take_data();
    (setup, backup)
}

/// Returns a text that only the batch of one part contains.
fn batch_of(part: u8) -> String {
    let key = (0..20).map(|nth| format!("flat{nth}")).find(|key| position(key.as_bytes())[0] / 64 == part);
    format!("\"{}\"", key.expect("a key in this part").to_uppercase())
}

fn assert_untouched(setup: &Setup) {
    let mock = setup.mock.lock();
    assert_eq!((mock.data.len(), mock.floor), (0, 0));
}

/// Every release must pass this test. Never regenerate the files.
#[tokio::test]
async fn format_1_is_readable() {
    let setup = Setup::new().await;
    setup.take_data();
    setup.expect(0, concat!("restore '", env!("CARGO_MANIFEST_DIR"), "/tests/backup/format-1'"), "44 keys").await;
    assert_eq!(setup.take_data(), sample());
}

#[tokio::test]
async fn only_metadata_raises_the_format() {
    let setup = Setup::new().await;
    let manifest = async || fs::read_to_string(setup.path(setup.create("t").await).join("manifest.json")).unwrap();
    setup.mock.lock().data.insert("meta".into(), (br#"{"a":1,"meta":"b"},"#.into(), None));
    assert!(manifest().await.contains("\"format\": 1"));
    for (meta, field) in [(&b"text"[..], r#""meta":"text""#), (b"\xff", r#""meta_base64":"/w==""#)] {
        setup.mock.lock().meta.insert("users/1".into(), meta.into());
        assert!(manifest().await.contains("\"format\": 2"));
        setup.expect(0, "restore t --overwrite", "restored 45 keys").await;
        assert_eq!(setup.requests(&format!(r#""value":"USERS/1",{field}"#)).len(), 1);
    }
    setup.mock.lock().meta.insert("users/1".into(), vec![b'm'; 255]);
    setup.create("t").await;
    setup.expect(0, "backup verify t", "").await;
}

#[tokio::test]
async fn damage_is_named_before_anything_is_written() {
    let setup = Setup::new().await;
    setup.create("t").await;
    let backup = setup.create("t").await;
    setup.take_data();
    let refuses = async |source: &str, message: String| {
        setup.expect(1, &format!("backup verify {source}"), &message).await;
        setup.expect(1, &format!("restore {source}"), &message).await;
        assert_untouched(&setup);
    };
    let path = |name| setup.path(&backup).join(name);
    let (data, manifest) = (fs::read(path(LAST_FILE)).unwrap(), fs::read_to_string(path("manifest.json")).unwrap());
    let first_entry = &manifest[manifest.find("    {").unwrap()..manifest.find("},\n").unwrap() + 3];
    for (name, content, message) in [
        (LAST_FILE, data[..50].to_vec(), "is damaged: it has 50 bytes"),
        (LAST_FILE, [&data[..50], &[!data[50]], &data[51..]].concat(), "is damaged: its SHA-256"),
        ("manifest.json", manifest[..200].into(), "is damaged"),
        ("manifest.json", manifest.replace(first_entry, "").into(), "is damaged: its SHA-256"),
        ("manifest.json", manifest.replace("\"version\": 102", "\"version\": 100").into(), "is damaged"),
        ("manifest.json", manifest.replace("\"format\": 1", "\"format\": 3").into(), "has format 3"),
    ] {
        fs::write(path(name), content).unwrap();
        refuses("t", format!("{backup}/{name} {message}")).await;
    }
    fs::write(path("manifest.json"), &manifest).unwrap();
    for (name, message) in [(LAST_FILE, "is damaged: the file is missing"), ("manifest.json", "is missing")] {
        fs::remove_file(path(name)).unwrap();
        refuses(&backup, format!("{name} {message}")).await;
    }
    setup.expect(0, "backup verify t", &format!("skipping {backup}")).await;
}

#[tokio::test]
async fn destination_with_keys_needs_overwrite() {
    let (setup, _) = backed_up().await;
    setup.expect(0, "restore t --dry-run", "would restore 44 keys").await;
    assert!(!setup.path(".local").exists());
    assert_untouched(&setup);
    let mut data = Data::from(["users/1", "other"].map(|key| (key.into(), (b"new".into(), None))));
    setup.mock.lock().data = data.clone();
    for options in ["", "--dry-run", "--prefix users/", "--prefix flat --to-prefix oth"] {
        setup.expect(4, &format!("restore t {options}"), "--overwrite").await;
    }
    setup.expect(1, "restore t --resume", "no usable checkpoint").await;
    assert_eq!(setup.mock.lock().data, data);
    setup.expect(0, "restore t --prefix flat", "restored 20 keys").await;
    setup.expect(0, "restore t --overwrite", "restored 44 keys").await;
    data.extend(sample());
    assert_eq!(setup.take_data(), data);
}

#[tokio::test]
async fn prefixes_select_and_rename_keys() {
    let (setup, backup) = backed_up().await;
    setup.expect(1, &format!("restore t --to-prefix {}", "x".repeat(4088)), ".jsonl.zst: --to-prefix makes").await;
    setup.expect(1, "restore t --prefix lease --to-prefix ''", "at least 1 byte").await;
    setup.expect(2, "restore t --prefix ''", "is empty").await;
    setup.expect(3, "restore t --prefix nothing/", "no key").await;
    assert_untouched(&setup);
    for (from, to) in [("users/1", "old/1"), ("", "copy/"), ("flat", ""), ("binary/", "b"), ("lease", "lease")] {
        let prefix = if from.is_empty() { "" } else { "--prefix" };
        setup.expect(0, &format!("restore t {prefix} {from} --to-prefix '{to}'"), "").await;
        let rename = |key: Vec<u8>| Some([to.as_bytes(), key.strip_prefix(from.as_bytes())?].concat());
        let expected: Data = sample().into_iter().filter_map(|(key, value)| Some((rename(key)?, value))).collect();
        assert_eq!(setup.take_data(), expected);
    }
    for part in (0..4).filter(|part| *part != position(b"users/")[0] / 64) {
        fs::remove_file(setup.path(format!("{backup}/0000{part}-00000.jsonl.zst"))).unwrap();
    }
    setup.expect(0, "restore t --prefix users/", "restored 20 keys").await;
}

#[tokio::test]
async fn large_values_span_files_and_are_checked_against_the_limit() {
    let setup = Setup::new().await;
    setup.mock.lock().data = (0..9).map(|nth| (vec![b'a', b'/', nth], (vec![b'x'; 1 << 20], Some(5000)))).collect();
    assert_eq!(setup.path(setup.create("t").await).read_dir().unwrap().count(), 3);
    let data = setup.take_data();
    setup.mock.lock().max_value_bytes = Some(1000);
    setup.expect(1, "restore t", ".jsonl.zst: too-large; nothing was written").await;
    assert_untouched(&setup);
    setup.mock.lock().max_value_bytes = None;
    setup.expect(0, "restore t --prefix a/", "").await;
    assert!(setup.take_data() == data);
}

#[tokio::test]
async fn floor_is_raised_before_the_first_write() {
    let (setup, _) = backed_up().await;
    setup.inject("version-floor", &[Problem(403, "forbidden")]);
    setup.expect(8, "restore t", "cannot raise the version floor").await;
    assert_untouched(&setup);
    setup.expect(0, "restore t", "").await;
    assert!(u128::from(setup.mock.lock().floor) > SystemTime::UNIX_EPOCH.elapsed().unwrap().as_micros());
    assert_eq!(setup.requests("force=true").len(), 0);
    setup.mock.lock().version = 1 << 60;
    setup.create("t").await;
    setup.expect(0, "restore t --overwrite", "").await;
    assert!(setup.requests("force=true").len() == 1 && setup.mock.lock().floor > 1 << 60);
}

#[tokio::test]
async fn restore_survives_temporary_faults_and_an_unwritable_home() {
    let (setup, _) = backed_up().await;
    fs::write(setup.path(".local"), "").unwrap();
    setup.inject("version-floor", &[Problem(503, "unavailable")]);
    setup.inject(&batch_of(1), &[Problem(504, "outcome-unknown"), Problem(409, "conflict"), Disconnect]);
    setup.inject(&batch_of(2), &[Problem(429, "rate-limited"), Problem(503, "overloaded")]);
    setup.expect(0, "restore t", "cannot save a checkpoint").await;
    assert_eq!(setup.take_data(), sample());
    let attempts = setup.requests(&batch_of(1));
    assert!(attempts[0].starts_with("POST /v1/txn Some("), "the batch has an idempotency key");
    assert_eq!(attempts, [attempts[0].as_str(); 4]);
}

#[tokio::test]
async fn interrupted_restore_resumes_only_into_the_same_data() {
    for (number, code, message) in [(libc::SIGINT, Some(1), "continue with --resume"), (libc::SIGKILL, None, "")] {
        let (setup, _) = backed_up().await;
        setup.inject(&batch_of(3), &[Hang]);
        let child = setup.spawn("", "restore t --timeout 1m");
        setup.wait_for_faults().await;
        signal(&child, number);
        finish(child, code, message).await;
        setup.expect(4, "restore t", "--resume to continue").await;
        for options in ["--prefix flat", &format!("--gateway {}", Setup::new().await.url)] {
            setup.expect(1, &format!("restore t --resume {options}"), "no usable checkpoint").await;
        }
        let partial = setup.take_data();
        setup.expect(1, "restore t --resume", "no longer has the restored key").await;
        setup.mock.lock().data.extend(partial);
        setup.expect(0, "restore t --resume", "restored 44 keys").await;
        assert_eq!((setup.take_data(), setup.requests(&batch_of(1)).len()), (sample(), 1));
        setup.expect(1, "restore t --resume", "no usable checkpoint").await;
    }
}

async fn fail_in_last_file(setup: &Setup) {
    setup.inject(&batch_of(3), &[Problem(500, "internal")]);
    setup.expect(1, "restore t", "continue with --resume").await;
}

#[tokio::test]
async fn resume_ignores_a_backup_of_the_partly_restored_cluster() {
    for cluster in ["first", "second"] {
        let (setup, backup) = backed_up().await;
        setup.mock.lock().cluster = cluster;
        fail_in_last_file(&setup).await;
        let partial = setup.create("t").await;
        setup.expect(1, &format!("restore {partial} --resume"), &format!("used {backup}")).await;
        setup.expect(0, "restore t --resume", &backup).await;
        assert_eq!(setup.take_data(), sample());
    }
}

#[tokio::test]
async fn resume_detects_a_restore_from_another_host() {
    let (setup, backup) = backed_up().await;
    fail_in_last_file(&setup).await;
    let other = setup.create("other").await;
    finish(setup.spawn("export XDG_STATE_HOME=state", &format!("restore {other} --overwrite")), Some(0), "").await;
    setup.expect(1, "restore t --resume", &format!("--overwrite and the source {backup}")).await;
}

#[tokio::test]
async fn probe_changes_no_key_and_tolerates_the_size_limit_of_a_proxy() {
    let setup = Setup::new().await;
    setup.create("t").await;
    setup.expect(0, "restore t --overwrite --dry-run", "would restore").await;
    assert_eq!(setup.take_data(), sample());
    setup.inject("POST /v1/txn", &[Proxy(413)]);
    setup.expect(0, "restore t", "a proxy may refuse").await;
}

#[tokio::test]
async fn batch_is_not_split_after_an_unknown_outcome() {
    for rejection in [Problem(403, "forbidden"), Problem(503, "upgrade-incomplete"), Proxy(413)] {
        let (setup, _) = backed_up().await;
        setup.inject("POST /v1/txn Some(", &[Problem(504, "outcome-unknown"), rejection]);
        setup.expect(5, "restore t --prefix users/", "an earlier attempt has an unknown outcome").await;
        assert_eq!(setup.requests("PUT /v1/kv"), [""; 0]);
    }
}

#[tokio::test]
async fn backup_at_the_highest_floor_is_restored_without_a_floor() {
    let setup = Setup::new().await;
    setup.mock.lock().version = 1 << 62;
    setup.create("t").await;
    setup.take_data();
    setup.expect(2, "restore t --dry-run", "pass --skip-version-floor").await;
    setup.expect(0, "restore t --skip-version-floor", "").await;
    assert_eq!((setup.take_data(), setup.requests("version-floor").len()), (sample(), 0));
}

#[tokio::test]
async fn closed_output_fails_no_command() {
    let setup = Setup::new().await;
    // The second prelude leaves a pipe without a reader.
    for prelude in ["exec >&- 2>&-", "mkfifo $$; exec 3<>$$ >$$ 2>&1 3<&-"] {
        setup.inject("cursor=1x0", &[Problem(503, "unavailable")]);
        for line in ["backup create t", "backup list t", "backup verify t", "restore t --overwrite"] {
            finish(setup.spawn(prelude, line), Some(0), "").await;
        }
    }
    setup.expect(1, "backup create t >/dev/full", "the operation succeeded").await;
    assert_eq!(setup.list("t", "state").await, ["complete"; 3]);
}

#[tokio::test]
async fn oversized_files_need_little_memory_despite_valid_checksums() {
    let setup = Setup::new().await;
    let sha256 =
        |bytes: &[u8]| -> String { digest(&SHA256, bytes).as_ref().iter().map(|byte| format!("{byte:02x}")).collect() };
    let verify = || setup.spawn("ulimit -d 100000; export TOKIO_WORKER_THREADS=1", "backup verify .");
    let lines = "{\"key\":\"a\",\"value\":\"\"}\n".repeat(1_500_000);
    let frames = zstd::bulk::compress(lines.as_bytes(), 1).unwrap();
    fs::write(setup.path(LAST_FILE), &frames).unwrap();
    for (keys, size, cluster, unknown, message) in [
        (1, lines.len(), 1, 0, "more than 1 keys"),
        (1_500_000, lines.len(), 1, 0, "invalid name or size"),
        (1, 100, 1, 0, ".jsonl.zst is damaged"),
        (1, 100, 1000, 3_000_000, "cluster ID is too long"),
    ] {
        let (bytes, cluster) = (frames.len(), "c".repeat(cluster));
        let known = serde_json::json!({
            "format": 1, "cluster": cluster, "version": 1, "time": "2026-01-01T00:00:00Z", "keys": keys, "bytes": bytes,
            "files": [{
                "name": LAST_FILE, "first": "", "last": "", "keys": keys, "bytes": bytes, "uncompressed_bytes": size,
                "sha256": sha256(&frames),
            }],
        });
        let fields = format!("\"unknown\":[{}0],{}", "0,".repeat(unknown), &known.to_string()[1..]);
        let manifest = format!("{{\n  \"sha256\": \"{}\",\n{fields}", sha256(fields.as_bytes()));
        fs::write(setup.path("manifest.json"), manifest).unwrap();
        finish(verify(), Some(1), message).await;
    }
    fs::File::create(setup.path("manifest.json")).unwrap().set_len(1 << 30).unwrap();
    finish(verify(), Some(1), "too large").await;
}

#[tokio::test]
async fn a_full_prefix_ends_a_restore_without_retries() {
    let setup = Setup::new().await;
    setup.create("t").await;
    setup.take_data();
    // A retry would succeed.
    setup.inject("users/7", &[Problem(507, "storage-quota")]);
    setup.expect(10, "restore t", "see `scatterctl usage`").await;
    setup.expect(0, "restore t --overwrite", "restored").await;
    assert_eq!(setup.take_data(), sample());
}
