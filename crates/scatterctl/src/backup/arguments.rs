//! The arguments of `backup` and `restore`. Doc comments in this module become `--help` texts.

use super::moment::{Bound, When};
use crate::duration::{duration, time_to_live};
use clap::{Args, Subcommand, value_parser};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

const S3_HELP: &str = "\
S3 is configured by AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL.
AWS_SERVER_SIDE_ENCRYPTION or AWS_SSE_KMS_KEY_ID makes S3 encrypt the files.";

#[derive(Subcommand, Debug)]
pub(crate) enum BackupCommand {
    /// Saves all keys as they are at one moment
    #[command(after_help = S3_HELP)]
    Create(Create),
    /// Saves all keys and then every change, for `restore --at` and `backup undo`; runs until it is stopped
    #[command(after_help = S3_HELP)]
    Follow(Follow),
    /// Tells the cluster that `backup follow` was stopped for good, which ends the warnings about it
    Unfollow,
    /// Reverts the changes of a period; writes nothing if a key has changed again, or a transaction would be divided
    #[command(after_help = S3_HELP)]
    Undo(Undo),
    /// Lists the earlier values of a key from a continuous backup, newest first
    #[command(after_help = S3_HELP)]
    History(History),
    /// Lists the backups and the restorable periods in a target, oldest first
    #[command(after_help = S3_HELP)]
    List {
        /// A directory or s3://BUCKET/PREFIX
        target: PathBuf,
    },
    /// Reads a whole backup or chain, and checks its checksums and rows
    #[command(after_help = S3_HELP)]
    Verify {
        /// One backup or chain, or a target to check its newest complete backup and all its chains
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
pub(crate) struct Follow {
    /// A directory or s3://BUCKET/PREFIX; each chain (a full backup and its changes) gets its own subdirectory
    pub(super) target: PathBuf,
    /// Time between restore points, each of which pauses writes briefly
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "10s")]
    pub(super) every: Duration,
    /// Time between full backups, each of which starts a new chain
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1d")]
    pub(super) full_every: Duration,
    /// Deletes the chains of this cluster that are not needed to go back this far, such as 7d; m means minutes
    #[arg(long, value_name = "TIME", value_parser = time_to_live)]
    pub(super) keep_for: Option<Duration>,
    /// Longest pause of writes for each attempt, at most 2s [default: 250ms, then 1s and 2s]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(super) hold: Option<Duration>,
    /// Limits how fast full backups read the cluster, measured before compression
    #[arg(long, value_name = "BYTES_PER_SECOND", value_parser = value_parser!(u64).range(1..))]
    pub(super) rate: Option<u64>,
}

#[derive(Args, Debug)]
pub(crate) struct Undo {
    /// The target of `backup follow`, or one chain in it
    pub(super) source: PathBuf,
    /// A time before the first bad write: 2027-01-31T14:30:00Z, 14:30 or '10m ago'; to repeat a run, pass the times
    /// that it has printed
    #[arg(long, value_name = "TIME", value_parser = Bound::parse)]
    pub(super) from: Bound,
    /// A time after the last bad write; `now` waits for the next restore point
    #[arg(long, value_name = "TIME", value_parser = Bound::parse)]
    pub(super) to: Bound,
    /// Reverts only the keys with this prefix, which must cover whole transactions; may be repeated
    #[arg(long)]
    pub(super) prefix: Vec<OsString>,
    /// Also reverts the keys in doubt, which may have changed just before --from, or after --to
    #[arg(long)]
    pub(super) include_doubtful: bool,
    /// Reverts key by key, and skips keys that have changed again or are in doubt; this can divide a transaction
    #[arg(long)]
    pub(super) partial: bool,
    /// Skips the confirmation prompt, which appears only on a terminal
    #[arg(short, long)]
    pub(super) yes: bool,
    /// Lists what would happen to each key, and writes nothing
    #[arg(long)]
    pub(super) dry_run: bool,
}

#[derive(Args, Debug)]
pub(crate) struct History {
    /// The target of `backup follow`, or one chain in it
    pub(super) source: PathBuf,
    /// The key
    pub(super) key: OsString,
    /// Lists only the changes since this time: 2027-01-31T14:30:00Z, 14:30 or '10m ago'
    #[arg(long, value_name = "TIME", value_parser = When::parse)]
    pub(super) from: Option<When>,
    /// Lists only the changes up to this time
    #[arg(long, value_name = "TIME", value_parser = When::parse)]
    pub(super) to: Option<When>,
    /// Maximum number of versions
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u16).range(1..))]
    pub(super) limit: u16,
    /// Writes the raw value of this version to standard output
    #[arg(long, conflicts_with = "limit")]
    pub(super) version: Option<u64>,
}

#[derive(Args, Debug)]
#[command(after_help = S3_HELP)]
pub(crate) struct Restore {
    /// One backup or chain, or a target (a directory or s3://BUCKET/PREFIX) to use its newest data
    pub(super) source: PathBuf,
    /// Uses the last restore point up to this time: 2027-01-31T14:30:00Z, 14:30, '10m ago' or latest
    #[arg(long, value_name = "TIME", value_parser = When::parse)]
    pub(super) at: Option<When>,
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
