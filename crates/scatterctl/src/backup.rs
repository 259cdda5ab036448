//! `scatterctl backup` and `scatterctl restore`. `docs/reference/backups.md` describes their behaviour and the format.

mod arguments;
mod catalog;
mod chain;
mod change_file;
mod checkpoint;
mod copy;
mod create;
mod cut;
mod data_file;
mod folder;
mod follow;
mod history;
mod inspect;
mod manifest;
mod moment;
mod origin;
mod replay;
mod restore;
mod retention;
mod s3;
mod signals;
mod sorter;
mod store;
mod timeline;
mod undo;

pub(crate) use arguments::{BackupCommand, Restore};
#[cfg(feature = "fuzz")]
pub(crate) use manifest::fuzz_manifest;
pub(crate) use restore::restore;

use crate::connections::Connections;
use crate::error::{Exit, Failure};
use crate::output::Output;
use aws_lc_rs::digest::{SHA256, digest};
use std::ffi::OsString;
use store::Store;
use tokio::task::JoinHandle;

pub(crate) async fn backup(connections: &Connections, output: &Output, command: BackupCommand) -> Result<(), Failure> {
    match command {
        BackupCommand::Create(options) => create::create(&connections.gateway()?, output, options).await,
        BackupCommand::Follow(options) => follow::follow(&connections.gateway()?, options).await,
        BackupCommand::Unfollow => follow::unfollow(&connections.gateway()?, output).await,
        BackupCommand::Undo(options) => undo::undo(&connections.gateway()?, output, options).await,
        BackupCommand::History(options) => history::history(output, options).await,
        BackupCommand::List { target } => inspect::list(output, &Store::open(&target)?).await,
        BackupCommand::Verify { source } => inspect::verify(output, Store::open(&source)?).await,
    }
}

fn error(text: impl Into<String>) -> Failure {
    Failure::new(Exit::Error, text)
}

fn unwritten(Failure { exit, text, .. }: Failure) -> Failure {
    Failure::new(exit, format!("{text}; nothing was written"))
}

fn temporary_error(cause: std::io::Error) -> Failure {
    let dir = std::env::temp_dir();
    error(format!("cannot use a temporary file in {}: {cause}; set TMPDIR to another directory", dir.display()))
}

/// Returns the bytes of `--prefix`. An empty prefix is refused, because it most likely is an unset shell variable.
fn prefix_bytes(prefix: Option<&OsString>) -> Result<Vec<u8>, Failure> {
    if prefix.is_some_and(|prefix| prefix.is_empty()) {
        return Err(Failure::new(Exit::Usage, "--prefix is empty, which would match every key"));
    }
    Ok(prefix.cloned().unwrap_or_default().into_encoded_bytes())
}

/// Returns the SHA-256 digest in hexadecimal.
fn sha256(bytes: &[u8]) -> String {
    digest(&SHA256, bytes).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Waits for a task that is never aborted, and propagates its panic.
async fn joined<T>(task: JoinHandle<T>) -> T {
    task.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// Runs file I/O or a long computation on a separate thread.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        // The runtime is shutting down, and will drop the calling task.
        Err(error) if error.is_cancelled() => std::future::pending().await,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}
