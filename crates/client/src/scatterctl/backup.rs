//! `scatterctl backup` and `scatterctl restore`. `docs/reference/backups.md` describes their behaviour and the format.

mod arguments;
mod catalog;
mod checkpoint;
mod copy;
mod create;
mod cut;
mod data_file;
mod folder;
mod inspect;
mod manifest;
mod restore;
mod retention;
mod s3;
mod signals;
mod store;

pub(crate) use arguments::{BackupCommand, Restore};
#[cfg(feature = "fuzz")]
pub(crate) use manifest::fuzz_manifest;
pub(crate) use restore::restore;

use crate::connections::Connections;
use crate::error::{Exit, Failure};
use crate::output::Output;
use aws_lc_rs::digest::{SHA256, digest};
use store::Store;
use tokio::task::JoinHandle;

pub(crate) async fn backup(connections: &Connections, output: &Output, command: BackupCommand) -> Result<(), Failure> {
    match command {
        BackupCommand::Create(options) => create::create(&connections.gateway()?, output, options).await,
        BackupCommand::List { target } => inspect::list(output, &Store::open(&target)?).await,
        BackupCommand::Verify { source } => inspect::verify(output, Store::open(&source)?).await,
    }
}

fn error(text: impl Into<String>) -> Failure {
    Failure::new(Exit::Error, text)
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
