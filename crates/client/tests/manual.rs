//! The part of the library that is frozen: the names and the examples that the manual shows.

#![allow(clippy::print_stdout, reason = "an example prints its results")]

use scatter_client::session::{Election, Lock, Session};
use scatter_client::txn::{self, Entry, If, TxnError, TxnHandle};
use scatter_client::watch::{Cursor, Event, Start};
use scatter_client::{Client, ClientConfig, Key, Outcome, Reason, Rows, Scan};
use std::path::Path;
use std::time::Duration;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// The directories of the manual. `internals` describes the code, and promises nothing.
const MANUAL: [&str; 3] = ["how-to", "reference", "tutorial"];

/// The code that the compiler checks.
const COMPILED: [&str; 2] = [include_str!("manual.rs"), include_str!("../examples/transfer.rs")];

#[expect(dead_code, reason = "it only has to compile")]
fn names(_: (Lock, Election), reason: &Reason, outcome: &Outcome, error: &TxnError) {
    let _ = (Client::start_pinned, Client::start_with_tls, Client::set_zone, Client::with_leader_reads);
    let _ = (Client::get_with_attributes, Client::snapshot, Client::snapshot_when, Client::session, Client::usage);
    let _ = (Client::watch, Client::condemn, Client::recover_beside, Client::survey, Cursor::encode_in_full);
    let _ = (Client::scan_snapshot, TxnHandle::scan, TxnHandle::scan_keys, If::empty, If::unchanged);
    let _ = (Client::page, Client::folder_page, Scan::listing_from, Scan::reversed, Scan::cursor, Scan::resume);
    let _ = (Client::delete_range, TxnHandle::add, TxnHandle::add_with_ttl, TxnHandle::put_with, Start::Now);
    let _ = (Event::attributes, Rows::with_attributes, Reason::forbidden);
    let _ = (txn::Put::bind, txn::Put::retain_session, Session::with_on_end);
    let _ = |put, key, session| (txn::Put::meta(put, "a"), If::meta(key, "a"), Session::with_meta(session, "a"));
    let _ = matches!(reason, Reason::Forbidden(_) | Reason::Forgotten | Reason::Gone { heir: _ });
    let _ = matches!(outcome, Outcome::Forgotten { .. } | Outcome::StampAhead { .. });
    let _ = matches!(error, TxnError::Unknown { .. });
    // The fields `ClientConfig::patience` and `Entry::attributes`.
    let _ = |config: ClientConfig, entry: Entry| (config.patience, entry.attributes);
}

#[expect(dead_code, reason = "it only has to compile")]
async fn watch_keys(client: &Client) -> Result<(), Error> {
    let mut backends = client.mirror(Scan::prefix("services/web/")?).await?;
    loop {
        println!("{} backends", backends.snapshot().len());
        backends.changed().await?;
    }
}

#[expect(dead_code, reason = "it only has to compile")]
async fn mirror_age(client: &Client) -> Result<Duration, Error> {
    Ok(client.mirror(Scan::all()).await?.since_confirmed())
}

#[expect(dead_code, reason = "it only has to compile")]
async fn hold_a_lock(client: &Client) -> Result<(), Error> {
    let write_report = async |_token| {};
    let session = client.session(Duration::from_secs(15)).await?;
    let lock = session.lock(&Key::new("locks/report")?, "worker-1").await?;
    tokio::select! {
        () = write_report(lock.token()) => {}
        () = lock.lost() => return Err("the lock was lost".into()),
    }
    lock.unlock().await?;
    session.end().await?;
    Ok(())
}

fn read(page: &Path) -> String {
    std::fs::read_to_string(page).expect("a page")
}

fn docs() -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs")
}

/// Returns the paths in a text, such as `Client::connect`, that begin with a type or with the module `txn`.
fn paths(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && !"_:".contains(it));
    words.filter(|it| it.contains("::") && (it.starts_with(char::is_uppercase) || it.starts_with("txn::")))
}

#[test]
fn every_name_in_the_manual_is_compiled() {
    let pages = MANUAL.iter().flat_map(|part| std::fs::read_dir(docs().join(part)).expect("a directory"));
    let pages = pages.map(|page| page.expect("an entry").path()).filter(|it| it.extension() == Some("md".as_ref()));
    let (compiled, mut count) = (Vec::from_iter(COMPILED.into_iter().flat_map(paths)), 0);
    for page in pages {
        let text = read(&page);
        for name in text.split("```").step_by(2).flat_map(|prose| prose.split('`').skip(1).step_by(2)).flat_map(paths) {
            let is_compiled = compiled.contains(&name) || COMPILED[1].contains(&name.replace("Client::", "client."));
            assert!(is_compiled, "{} shows {name}; add it to `names`", page.display());
            count += 1;
        }
    }
    assert!(count > 0);
}

#[test]
fn every_example_in_the_guide_is_compiled() {
    let unindent = |code: &str| Vec::from_iter(code.lines().map(str::trim)).join("\n");
    let guide = read(&docs().join("how-to/clients.md"));
    let examples = Vec::from_iter(guide.split("```").filter_map(|block| block.strip_prefix("rust\n")));
    assert!(!examples.is_empty());
    for example in examples {
        assert!(COMPILED.iter().any(|code| unindent(code).contains(&unindent(example))), "not compiled:\n{example}");
    }
}
