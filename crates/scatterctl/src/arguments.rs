//! The clap definitions of the commands and their arguments. Doc comments in this module become `--help` texts.

use crate::backup::{BackupCommand, Restore};
use crate::connections::Connections;
use crate::data::on_end;
use crate::duration::{duration, time_to_live};
use crate::error::EXIT_CODES;
use crate::lock::{LOCK_HELP, Lock};
use crate::output::Format;
use crate::security::{AuthCommand, CertsCommand};
use crate::sessions::{SessionsCommand, session_id};
use crate::watch::Watch;
use clap::{Args, Parser, Subcommand, ValueEnum};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

const TXN_EXAMPLE: &str = r#"Example file:
  {"if":   [{"key": "accounts/ada", "at_least": 30}],
   "then": [{"op": "add", "key": "accounts/ada", "by": -30},
            {"op": "put", "key": "paid/7", "value": "30"}],
   "else": [{"op": "get", "key": "accounts/ada"}]}

A false condition exits with 4 if the transaction has no "else"."#;

/// Reads and writes keys, and inspects and administers a Scatter cluster.
#[derive(Parser, Debug)]
#[command(name = "scatterctl", version = crate::RELEASE.as_str(), after_help = EXIT_CODES, max_term_width = 100)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) connections: Connections,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table, global = true,
        help_heading = "Global options")]
    pub(crate) output: Format,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Sets the value of a key
    Put(Put),
    /// Writes the raw value of a key to standard output
    Get(Get),
    /// Deletes a key, or all keys that start with --prefix
    Delete(Delete),
    /// Adds to a counter and prints its new value
    Add(Add),
    /// Runs a transaction from a JSON file
    #[command(after_help = TXN_EXAMPLE)]
    Txn(Txn),
    /// Lists keys
    Scan(Scan),
    /// Shows the number and size of keys by prefix, by listing them
    Du(crate::keys::Du),
    /// Shows the usage and quota of each team, and the largest partitions
    Usage(crate::usage::Usage),
    /// Prints the changes of a key or of many keys as they happen, and resumes after a lost connection
    Watch(Watch),
    /// Runs a command while holding a lock, and ends the command if the lock is lost
    #[command(after_help = LOCK_HELP)]
    Lock(Lock),
    /// Lists, creates, renews and ends sessions, whose keys are deleted when they end
    Sessions {
        #[command(flatten)]
        list: crate::sessions::List,
        #[command(subcommand)]
        command: Option<SessionsCommand>,
    },
    /// Exports keys and values as JSON lines
    Export(Export),
    /// Imports keys and values from an export of Scatter, etcd or Consul
    Import(Import),
    /// Creates, lists and verifies backups in a directory or in S3
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Restores the keys of a backup
    Restore(Restore),
    /// Shows the ring's groups and any problems
    Ring(Ring),
    /// Shows all groups, or one group with its replicas
    Groups(Groups),
    /// Shows all nodes
    Nodes(Nodes),
    /// Shows the ring position of a key and the group that owns it
    Lookup(Lookup),
    /// Splits a group, moving the upper part of its range to a new group
    Split(Split),
    /// Merges a neighbouring group into a group
    Merge(Merge),
    /// Moves the boundary between a group and its neighbour
    Repartition(Repartition),
    /// Moves a group's replicas from some nodes to others, and shows the progress
    Migrate(Migrate),
    /// Drains a node: transfers its leaderships immediately, and moves its replicas as capacity allows
    Drain(Drain),
    /// Cancels the drain of a node
    Undrain(NodeOperation),
    /// Removes a dead or drained node from all groups
    RemoveNode(NodeOperation),
    /// Recovers a group that has permanently lost its majority; writes that no survivor has are lost
    Recover(Recover),
    /// Shows recent admin and automatic operations with their results
    Operations,
    /// Diagnoses cluster problems and suggests fixes; exits with 1 if there are problems
    Doctor,
    /// Checks that every group keeps a healthy majority if nodes, a host or a zone stop now
    #[command(after_help = crate::ok_to_stop::HELP)]
    OkToStop(crate::ok_to_stop::OkToStop),
    /// Compares the data of the replicas of each group; exits with 1 if they differ
    Check(crate::check::Check),
    /// Adds and removes members of a group in one step
    Members(Members),
    /// Transfers a group's leadership to another member
    TransferLeader(TransferLeader),
    /// Saves a token for the gateway and the admin server, read from --token-file or standard input
    Login,
    /// Deletes all saved tokens
    Logout,
    /// Creates tokens and teams, and validates and explains the auth file
    #[command(subcommand)]
    Auth(AuthCommand),
    /// Creates, signs, revokes and shows certificates
    #[command(subcommand)]
    Certs(CertsCommand),
    /// Runs a closed-loop benchmark of reads and writes
    Bench(Bench),
    /// Runs a local cluster with nodes, a gateway and the admin page until Ctrl-C
    Dev(Dev),
    /// Writes a completion script for a shell
    Completions {
        /// The shell to generate completions for
        shell: clap_complete::Shell,
    },
    /// Writes the man pages into a directory
    Manual {
        /// The output directory
        dir: PathBuf,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Put {
    /// The key: 1 to 4096 bytes
    pub(crate) key: OsString,
    /// The value [default: read from --file or standard input]
    #[arg(conflicts_with = "file")]
    pub(crate) value: Option<OsString>,
    /// Reads the value from this file; - is standard input
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Time to live, such as 30s, 2h30m or 1d
    #[arg(long, value_name = "TIME", value_parser = time_to_live)]
    pub(crate) ttl: Option<Duration>,
    /// Binds the key to this session, so that the key is deleted when the session ends
    #[arg(long, value_name = "ID", value_parser = session_id, conflicts_with = "ttl")]
    pub(crate) session: Option<String>,
    /// Action on the key when its session ends: delete, keep, or a TTL such as 15s [default: delete]
    #[arg(long, value_name = "ACTION", value_parser = on_end, requires = "session", conflicts_with = "ttl")]
    pub(crate) on_end: Option<String>,
    /// Leaves the key bound to its current session, if it has one
    #[arg(long, conflicts_with_all = ["ttl", "session", "on_end"])]
    pub(crate) retain_session: bool,
    /// Stores up to 255 bytes of metadata with the value
    #[arg(long, value_name = "TEXT")]
    pub(crate) meta: Option<OsString>,
    /// Writes only if the key has this version
    #[arg(long, value_name = "VERSION", conflicts_with = "create")]
    pub(crate) if_version: Option<u64>,
    /// Writes only if the key does not exist
    #[arg(long)]
    pub(crate) create: bool,
    /// Makes the write safe to retry from any client that uses the same idempotency key
    #[arg(long, value_name = "TEXT")]
    pub(crate) idempotency_key: Option<String>,
    /// Shows a latency breakdown of the request
    #[arg(long)]
    pub(crate) trace: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Get {
    /// The key to read
    pub(crate) key: OsString,
    #[command(flatten)]
    pub(crate) freshness: Freshness,
    /// Shows a latency breakdown of the request
    #[arg(long)]
    pub(crate) trace: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Add {
    /// The key of the counter; an absent key counts as 0
    pub(crate) key: OsString,
    /// The integer to add, which may be negative
    #[arg(value_name = "N", default_value_t = 1, allow_negative_numbers = true)]
    pub(crate) by: i64,
    /// Time to live if the key is created, such as 30s, 2h30m or 1d
    #[arg(long, value_name = "TIME", value_parser = time_to_live)]
    pub(crate) ttl: Option<Duration>,
    /// Makes the command safe to repeat with the same idempotency key [default: random]
    #[arg(long, value_name = "TEXT")]
    pub(crate) idempotency_key: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Txn {
    /// File with one JSON object of "if", "then" and "else"; - is standard input
    pub(crate) file: PathBuf,
    /// Makes the command safe to repeat with the same idempotency key [default: random]
    #[arg(long, value_name = "TEXT")]
    pub(crate) idempotency_key: Option<String>,
}

/// The consistency options of a read.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Freshness {
    /// Consistency level of the read
    #[arg(long, value_enum, default_value_t = Consistency::Linearizable)]
    consistency: Consistency,
    /// Maximum staleness, for --consistency bounded
    #[arg(long, value_name = "TIME", value_parser = duration, required_if_eq("consistency", "bounded"))]
    max_staleness: Option<Duration>,
}

impl Freshness {
    /// Returns the query parameters for these options.
    pub(crate) fn query(self) -> Vec<(&'static str, String)> {
        let staleness = ("max_staleness", format!("{}ms", self.max_staleness.unwrap_or_default().as_millis()));
        match self.consistency {
            Consistency::Linearizable => Vec::new(),
            Consistency::Any => vec![("consistency", "any".into())],
            Consistency::Bounded => vec![("consistency", "bounded".into()), staleness],
        }
    }
}

/// The options of `scan` that do not apply to a snapshot.
const PAGE_OPTIONS: [&str; 3] = ["limit", "cursor", "reverse"];

#[derive(Args, Debug)]
pub(crate) struct Scan {
    /// Key prefix. If it contains a slash, keys are listed in order; otherwise the whole ring is scanned
    pub(crate) prefix: Option<OsString>,
    /// Lists keys from this key (inclusive), within its partition
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    pub(crate) start: Option<OsString>,
    /// Lists keys up to this key (exclusive), within its partition
    #[arg(long, value_name = "KEY", conflicts_with = "prefix")]
    pub(crate) end: Option<OsString>,
    /// Lists keys in reverse order
    #[arg(long)]
    pub(crate) reverse: bool,
    /// Omits values
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Maximum number of keys
    #[arg(long, value_name = "KEYS", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) limit: u64,
    /// Lists all matching keys, without a limit
    #[arg(long, conflicts_with = "limit")]
    pub(crate) all: bool,
    /// Continues the same scan from the cursor that it printed
    #[arg(long)]
    pub(crate) cursor: Option<String>,
    /// Adds each key's creation version, session and metadata to the table
    #[arg(long, conflicts_with = "keys_only")]
    pub(crate) wide: bool,
    /// Lists all matching keys as of one instant, and prints the snapshot's index
    #[arg(long, conflicts_with_all = PAGE_OPTIONS)]
    pub(crate) snapshot: bool,
    /// Waits for a change after the snapshot with this index, then lists a new snapshot
    #[arg(long, value_name = "INDEX", conflicts_with_all = PAGE_OPTIONS)]
    pub(crate) after: Option<u64>,
    /// Time limit of --after; the command exits with 4 if nothing has changed
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1m")]
    #[arg(requires = "after", conflicts_with_all = PAGE_OPTIONS)]
    pub(crate) wait: Duration,
    #[command(flatten)]
    pub(crate) freshness: Freshness,
}

#[derive(Args, Debug)]
pub(crate) struct Export {
    /// Exports only keys with this prefix
    pub(crate) prefix: Option<OsString>,
    /// Output file, which appears only when the export is complete [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Leaves out all keys that are bound to a session [default: only those that end with it, such as locks]
    #[arg(long)]
    pub(crate) skip_session_keys: bool,
    /// Reads each page at its own moment, as a weaker --consistency does [default: reads all keys at one moment]
    #[arg(long)]
    pub(crate) no_snapshot: bool,
    /// Resumes an interrupted export to --file; without --no-snapshot, it starts again
    #[arg(long, requires = "file")]
    pub(crate) resume: bool,
    #[command(flatten)]
    pub(crate) freshness: Freshness,
}

#[derive(Args, Debug)]
pub(crate) struct Import {
    /// Export of Scatter, etcd or Consul, which may be compressed with gzip or zstd; a file is validated before the
    /// first write [default: standard input]
    pub(crate) file: Option<PathBuf>,
    /// Format of the input [default: recognised from the content]
    #[arg(long, value_enum)]
    pub(crate) format: Option<ImportFormat>,
    /// Removes this prefix, such as etcd's leading slash, from the keys that have it
    #[arg(long, value_name = "PREFIX")]
    pub(crate) strip_prefix: Option<OsString>,
    /// Imports keys that have an etcd lease or a session, with this time to live [default: skips them]
    #[arg(long, value_name = "DURATION", value_parser = time_to_live)]
    pub(crate) lease_ttl: Option<Duration>,
    /// Validates the input and counts its keys, without contacting the cluster
    #[arg(long, conflicts_with = "resume")]
    pub(crate) dry_run: bool,
    /// Replaces keys that have a different value [default: keeps them, and exits with 4]
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// Skips keys that already exist, whatever their value, and exits with 0
    #[arg(long, conflicts_with = "overwrite")]
    pub(crate) create: bool,
    /// Accepts an export without its last line or page, such as one that was filtered or split
    #[arg(long)]
    pub(crate) allow_incomplete: bool,
    /// Accepts an etcd export in which every value is empty, as with `etcdctl get --keys-only`
    #[arg(long)]
    pub(crate) allow_empty_values: bool,
    /// Resumes an interrupted import of the same file
    #[arg(long, requires = "file")]
    pub(crate) resume: bool,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ImportFormat {
    /// JSON lines with key, value and optional ttl_ms and meta
    Scatter,
    /// Output of `etcdctl get -w json`
    Etcd,
    /// Output of `consul kv export`
    Consul,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Consistency {
    /// Sees every write acknowledged before the read
    Linearizable,
    /// Sees every write acknowledged more than --max-staleness ago
    Bounded,
    /// Reads any replica's local state, however stale
    Any,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("which").required(true).args(["key", "prefix"]))]
pub(crate) struct Delete {
    /// The key to delete
    pub(crate) key: Option<OsString>,
    /// Deletes all keys with this prefix, after showing their number and asking for confirmation. It uses transactions
    /// of up to 1,000 keys, and is not atomic as a whole
    #[arg(long, conflicts_with_all = ["if_version", "idempotency_key"])]
    pub(crate) prefix: Option<OsString>,
    /// Skips the confirmation prompt
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Deletes only if the key has this version
    #[arg(long, value_name = "VERSION")]
    pub(crate) if_version: Option<u64>,
    /// Makes the delete safe to retry from any client that uses the same idempotency key
    #[arg(long, value_name = "TEXT")]
    pub(crate) idempotency_key: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Ring {
    /// Exits with 1 if there is any problem other than unprotected ports
    #[arg(long)]
    pub(crate) check: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Groups {
    /// ID of the group to show in detail
    pub(crate) group: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Lookup {
    /// The key to look up
    pub(crate) key: OsString,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true).args(["add", "remove"]))]
pub(crate) struct Members {
    /// ID of the group
    pub(crate) group: String,
    /// A node to add; may be repeated
    #[arg(long, value_name = "NODE")]
    pub(crate) add: Vec<String>,
    /// A node to remove; may be repeated
    #[arg(long, value_name = "NODE")]
    pub(crate) remove: Vec<String>,
    /// Proceeds only if the group has this configuration version
    #[arg(long, value_name = "VERSION")]
    pub(crate) configuration_version: Option<u64>,
    /// Only shows what would be done
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skips the confirmation prompt
    #[arg(short, long)]
    pub(crate) yes: bool,
}

/// The options that split, merge and repartition share.
#[derive(Args, Debug)]
pub(crate) struct ReshapeOptions {
    /// Proceeds only if the group has this range version
    #[arg(long, value_name = "VERSION")]
    pub(crate) range_version: Option<u64>,
    /// Only shows what would be done
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skips the confirmation prompt
    #[arg(short, long)]
    pub(crate) yes: bool,
}

/// A position on the ring.
#[derive(Args, Debug)]
pub(crate) struct PositionOptions {
    /// Ring position of the new boundary, in hexadecimal
    #[arg(long, visible_alias = "boundary", value_name = "HEX", conflicts_with = "key")]
    pub(crate) at: Option<String>,
    /// Places the new boundary at the position of this key
    #[arg(long)]
    pub(crate) key: Option<OsString>,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Side {
    /// The next group on the ring
    Successor,
    /// The previous group on the ring
    Predecessor,
}

#[derive(Args, Debug)]
pub(crate) struct Split {
    /// ID of the group
    pub(crate) group: String,
    #[command(flatten)]
    pub(crate) place: PositionOptions,
    #[command(flatten)]
    pub(crate) order: ReshapeOptions,
}

#[derive(Args, Debug)]
pub(crate) struct Merge {
    /// ID of the target group, which remains after the merge
    pub(crate) group: String,
    /// The neighbour to merge into the group [default: successor]
    #[arg(long, value_enum)]
    pub(crate) side: Option<Side>,
    #[command(flatten)]
    pub(crate) order: ReshapeOptions,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("where").required(true).args(["at", "key"]))]
pub(crate) struct Repartition {
    /// ID of the group
    pub(crate) group: String,
    #[command(flatten)]
    pub(crate) place: PositionOptions,
    /// Which of the group's two boundaries moves [default: successor]
    #[arg(long, value_enum)]
    pub(crate) side: Option<Side>,
    #[command(flatten)]
    pub(crate) order: ReshapeOptions,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("move").required(true).multiple(true).args(["add", "remove"]))]
pub(crate) struct Migrate {
    /// ID of the group
    pub(crate) group: String,
    /// A node that receives a replica; may be repeated
    #[arg(long, value_name = "NODE")]
    pub(crate) add: Vec<String>,
    /// A node that gives up its replica; may be repeated
    #[arg(long, value_name = "NODE")]
    pub(crate) remove: Vec<String>,
    /// Proceeds only if the group has this configuration version
    #[arg(long, value_name = "VERSION")]
    pub(crate) configuration_version: Option<u64>,
    /// Only shows what would be done
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skips the confirmation prompt
    #[arg(short, long)]
    pub(crate) yes: bool,
}

#[derive(Args, Debug)]
pub(crate) struct NodeOperation {
    /// ID of the node
    pub(crate) node: String,
    /// Only shows what would be done
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skips the confirmation prompt
    #[arg(short, long)]
    pub(crate) yes: bool,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("whom").required(true).args(["node", "pods"]))]
pub(crate) struct Drain {
    /// ID of the node
    pub(crate) node: Option<String>,
    /// Ends the drain when the node restarts
    #[arg(long)]
    pub(crate) until_restart: bool,
    /// Drains the nodes on all pods NAME-i with i >= --keep until they restart, without confirmation
    #[arg(long, value_name = "NAME", requires = "keep")]
    pub(crate) pods: Option<String>,
    /// Number of pods to keep
    #[arg(long, value_name = "N", requires = "pods", conflicts_with = "node")]
    pub(crate) keep: Option<u64>,
    /// Waits until the nodes are drained, for at most --timeout [default: 10m]
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) wait: bool,
    /// Succeeds with a warning if the cluster is unreachable
    #[arg(long, requires = "pods", conflicts_with = "node")]
    pub(crate) if_reachable: bool,
    /// Only shows what would be done
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skips the confirmation prompt
    #[arg(short, long)]
    pub(crate) yes: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Nodes {
    /// Shows the load of each node; JSON output always includes it
    #[arg(long)]
    pub(crate) load: bool,
}

/// The maximum number of nodes in a local cluster, which keeps the peer and HTTP port ranges apart.
pub(crate) const MAX_NODES: u16 = 99;

/// The maximum number of groups that a local cluster starts with.
pub(crate) const MAX_GROUPS: u16 = 256;

#[derive(Args, Debug)]
pub(crate) struct Dev {
    /// Number of nodes [default: the number found in --data, or 3]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_NODES)))]
    pub(crate) nodes: Option<u16>,
    /// Directory for data, logs and PID files; the next run reuses the data
    #[arg(long, value_name = "DIR", default_value = "data")]
    pub(crate) data: PathBuf,
    /// Offset added to every port, for running a second cluster
    #[arg(long, value_name = "OFFSET", default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=50_000))]
    pub(crate) ports: u16,
    /// Enables TLS and authentication, with certificates and tokens generated in DIR/security. Later runs on DIR stay
    /// secure without this option
    #[arg(long)]
    pub(crate) secure: bool,
    /// Also serves Consul's key-value API, on the gateway's port 8500
    #[arg(long)]
    pub(crate) consul: bool,
    /// Divides the ring into this many equal groups. Later runs on DIR keep the boundaries without this option
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["only", "add"])]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_GROUPS)))]
    pub(crate) groups: Option<u16>,
    /// Starts a further group at this key, so that tests meet a split inside a prefix; repeat for more groups
    #[arg(long, value_name = "KEY", conflicts_with_all = ["only", "add"])]
    pub(crate) split_at: Vec<OsString>,
    /// Runs only this node in the foreground, to restart a node that has exited
    #[arg(long, value_name = "NUMBER", conflicts_with = "nodes")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_NODES)))]
    pub(crate) only: Option<u16>,
    /// Adds this many nodes to the cluster that runs on --data, and returns when they are ready
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["nodes", "only"])]
    #[arg(value_parser = clap::value_parser!(u16).range(1..i64::from(MAX_NODES)))]
    pub(crate) add: Option<u16>,
}

#[derive(Args, Debug)]
pub(crate) struct Recover {
    /// ID of the group
    pub(crate) group: String,
    /// A surviving node; repeat for every survivor [default: all reachable voters]
    #[arg(long)]
    pub(crate) survivor: Vec<String>,
    /// Confirms that acknowledged writes may be lost, and that transactions may be left partly applied
    #[arg(long = "unsafe")]
    pub(crate) is_unsafe: bool,
    /// Only shows what would be done, and what may be lost
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Skips the confirmation prompt
    #[arg(short, long)]
    pub(crate) yes: bool,
}

#[derive(Args, Debug)]
pub(crate) struct TransferLeader {
    /// ID of the group
    pub(crate) group: String,
    /// The new leader [default: chosen by the current leader]
    #[arg(long, value_name = "NODE")]
    pub(crate) to: Option<String>,
    /// Only shows what would be done
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct Bench {
    /// Number of concurrent requests
    #[arg(short, long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) concurrency: u32,
    /// How long to measure
    #[arg(short, long, value_name = "TIME", value_parser = duration, default_value = "10s")]
    pub(crate) duration: Duration,
    /// How long to run before measuring
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1s")]
    pub(crate) warm_up: Duration,
    /// Percentage of requests that are reads
    #[arg(short, long, value_name = "PERCENT", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u8).range(0..=100))]
    pub(crate) reads: u8,
    /// Number of distinct keys under --prefix; the keys are not deleted afterwards
    #[arg(short, long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub(crate) keys: u64,
    /// Size of each value in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=8_388_608))]
    pub(crate) value_bytes: u32,
    /// Prefix of the keys
    #[arg(long, default_value = "scatterctl-bench-")]
    pub(crate) prefix: String,
    /// Bypasses the gateway and uses the native protocol without TLS, with these peer addresses as seeds
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub(crate) native: Vec<String>,
    /// The cluster's name, for --native
    #[arg(long, value_name = "NAME", default_value = "scatter")]
    pub(crate) cluster: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    fn parse(line: &str) -> Result<Arguments, clap::error::ErrorKind> {
        Arguments::try_parse_from(line.split(' ')).map_err(|error| error.kind())
    }

    #[test]
    fn clap_definition_is_valid() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn accepts_valid_arguments() {
        for line in [
            "scatterctl put a b",
            "scatterctl put a --file - --ttl 30s --if-version 7",
            "scatterctl put a b --create --idempotency-key x -o json",
            "scatterctl get a --consistency any --gateway http://h:1",
            "scatterctl get a --consistency bounded --max-staleness 5s --timeout 2s",
            "scatterctl delete a --if-version 9",
            "scatterctl delete --prefix a/ --yes",
            "scatterctl scan",
            "scatterctl scan a/ --all --keys-only --reverse -o json",
            "scatterctl scan --start a/1 --end a/5 --limit 3 --consistency any",
            "scatterctl export a/ --file x --resume",
            "scatterctl import x --create --resume",
            "scatterctl usage",
            "scatterctl usage search/ -o json",
            "scatterctl sessions --all",
            "scatterctl sessions --gateway h:1 list --user a --summary",
            "scatterctl sessions end --user a --unbound --yes",
            "scatterctl auth add-team a --bytes 10GiB --keys 5 --bytes-per-second 1MB",
            "scatterctl ring --check",
            "scatterctl groups",
            "scatterctl groups abc",
            "scatterctl -o json nodes",
            "scatterctl lookup users/42 --admin http://h:1",
            "scatterctl members abc --add 1 --add 2 --remove 3 --yes",
            "scatterctl members abc --remove 3 --configuration-version 7 --dry-run",
            "scatterctl split abc",
            "scatterctl split abc --at 00ff --dry-run",
            "scatterctl split abc --key users/42 --range-version 3 -y",
            "scatterctl merge abc --side predecessor --yes",
            "scatterctl repartition abc --boundary 00ff",
            "scatterctl repartition abc --key users/42 --side predecessor --dry-run",
            "scatterctl migrate abc --add 4 --remove 1 --yes",
            "scatterctl operations",
            "scatterctl doctor -o json",
            "scatterctl drain abc --until-restart --wait --timeout 1h",
            "scatterctl drain --pods scatter --keep 3 --wait --if-reachable --timeout 10m",
            "scatterctl dev",
            "scatterctl dev --nodes 5 --data /tmp/x --ports 100",
            "scatterctl dev --only 2",
            "scatterctl dev --groups 4 --split-at a/m --split-at a/t",
            "scatterctl transfer-leader abc --to 2",
            "scatterctl bench -c 8 -d 500ms -r 100 --native a:1,b:2",
            "scatterctl completions bash",
            "scatterctl manual man1",
        ] {
            parse(line).unwrap_or_else(|error| panic!("{line}: {error:?}"));
        }
    }

    #[test]
    fn rejects_invalid_arguments() {
        for line in [
            "scatterctl",
            "scatterctl put",
            "scatterctl put a b --file c",
            "scatterctl put a b --create --if-version 1",
            "scatterctl put a b --ttl 30",
            "scatterctl put a b --if-version x",
            "scatterctl get",
            "scatterctl get a --consistency bounded",
            "scatterctl get a --consistency some",
            "scatterctl delete",
            "scatterctl delete a --prefix b",
            "scatterctl delete --prefix b --if-version 1",
            "scatterctl scan a/ --start a/1",
            "scatterctl scan --limit 0",
            "scatterctl scan --all --limit 5",
            "scatterctl watch",
            "scatterctl watch a --prefix b",
            "scatterctl watch --segment 1/2 --end b",
            "scatterctl watch a --from state --cursor c",
            "scatterctl lock a",
            "scatterctl lock a --ttl 1s -- true",
            "scatterctl lock a --wait 1s --no-wait -- true",
            "scatterctl sessions end ../kv/a",
            "scatterctl sessions end",
            "scatterctl sessions end --user=",
            "scatterctl sessions end 00000000000000000000000000000000 --unbound",
            "scatterctl auth add-team a --bytes 10G",
            "scatterctl export --resume",
            "scatterctl import --resume",
            "scatterctl members abc",
            "scatterctl split",
            "scatterctl split abc --at 00 --key b",
            "scatterctl merge abc --side left",
            "scatterctl repartition abc",
            "scatterctl migrate abc",
            "scatterctl drain",
            "scatterctl drain abc --pods scatter --keep 3",
            "scatterctl drain --pods scatter",
            "scatterctl drain abc --keep 3",
            "scatterctl drain abc --if-reachable",
            "scatterctl drain abc --dry-run --wait",
            "scatterctl dev --nodes 0",
            "scatterctl dev --add 0",
            "scatterctl dev --groups 0",
            "scatterctl dev --add 1 --split-at a/m",
            "scatterctl dev --add 3 --nodes 6",
            "scatterctl dev --nodes 100",
            "scatterctl dev --nodes 2 --only 1",
            "scatterctl bench -c 0",
            "scatterctl bench -r 101",
            "scatterctl -o xml nodes",
            "scatterctl nothing",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn completions_exist_for_every_shell() {
        for shell in clap_complete::Shell::value_variants() {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Arguments::command(), "scatterctl", &mut script);
            assert!(String::from_utf8_lossy(&script).contains("transfer-leader"), "{shell}");
        }
    }
}
