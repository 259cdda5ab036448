//! The arguments of `backup` and `restore`. Doc comments in this module become `--help` texts.

use crate::duration::duration;
use clap::{Args, Subcommand, value_parser};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

const S3_HELP: &str = "\
S3 is configured by AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL.";

#[derive(Subcommand, Debug)]
pub(crate) enum BackupCommand {
    /// Saves all keys as they are at one moment
    #[command(after_help = S3_HELP)]
    Create(Create),
    /// Lists the backups in a target, oldest first
    #[command(after_help = S3_HELP)]
    List {
        /// A directory or s3://BUCKET/PREFIX
        target: PathBuf,
    },
    /// Reads a whole backup, and checks its checksums and rows
    #[command(after_help = S3_HELP)]
    Verify {
        /// One backup, or a target to use its newest complete backup
        source: PathBuf,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Create {
    /// A directory or s3://BUCKET/PREFIX; each backup gets its own subdirectory
    pub(super) target: PathBuf,
    /// After a successful backup, deletes all but the N newest backups of this cluster
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub(super) keep: Option<u32>,
    /// Longest pause of writes for each attempt to take the cut, at most 2s [default: 250ms, then 1s and 2s]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(super) hold: Option<Duration>,
    /// Limits how fast the cluster is read, measured before compression
    #[arg(long, value_name = "BYTES_PER_SECOND", value_parser = value_parser!(u64).range(1..))]
    pub(super) rate: Option<u64>,
    /// Takes and frees a cut, and shows what would be saved and deleted
    #[arg(long)]
    pub(super) dry_run: bool,
}

#[derive(Args, Debug)]
#[command(after_help = S3_HELP)]
pub(crate) struct Restore {
    /// One backup, or a target (a directory or s3://BUCKET/PREFIX) to use its newest complete backup
    pub(super) source: PathBuf,
    /// Restores only the keys with this prefix
    #[arg(long)]
    pub(super) prefix: Option<OsString>,
    /// Replaces --prefix in each key; without --prefix, is prepended to each key
    #[arg(long, value_name = "PREFIX")]
    pub(super) to_prefix: Option<OsString>,
    /// Restores even if the destination has keys; keys that are not in the backup remain
    #[arg(long)]
    pub(super) overwrite: bool,
    /// Checks the backup and the destination, and writes nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Resumes an interrupted restore from the backup that it used; needs the same prefixes and gateway
    #[arg(long)]
    pub(super) resume: bool,
    /// Does not raise the version floor, so versions and fencing tokens may fall
    #[arg(long)]
    pub(super) skip_version_floor: bool,
}
