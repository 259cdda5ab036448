//! `scatterctl`, Scatter's command-line tool. Data commands use a gateway, and cluster commands use the admin server.
//!
//! Results go to standard output and all other messages to standard error. [`Exit`] lists the exit codes.

mod address;
mod answer;
mod arguments;
mod bench;
mod data;
mod dev;
mod doctor;
mod drain;
mod escape;
mod keys;
mod load;
mod manual;
mod output;
mod remote;
mod reshape;
mod ring;
mod security;
mod trace;

use arguments::{Arguments, Command};
use clap::{CommandFactory as _, Parser as _};
use output::Output;
use std::process::ExitCode;

/// The exit code of a failed command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
enum Exit {
    /// An error that no other code covers.
    Error = 1,
    /// The arguments are invalid. `clap` uses the same code.
    Usage = 2,
    /// The key, group or node does not exist.
    NotFound = 3,
    /// A condition does not hold; nothing changed.
    ConditionFailed = 4,
    /// The write or admin operation may have been applied, or may be applied later.
    Unknown = 5,
    /// The cluster could not serve the request in time. Nothing changed, and a retry may succeed.
    Unavailable = 6,
    /// The admin operation conflicts with the group's current state; nothing changed.
    Conflict = 7,
    /// Authentication or authorization failed; nothing changed.
    Refused = 8,
}

/// The exit code and error message of a failed command.
#[derive(Debug)]
struct Failure {
    exit: Exit,
    text: String,
}

impl Failure {
    fn new(exit: Exit, text: impl Into<String>) -> Self {
        Self { exit, text: text.into() }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::new(Exit::Error, error.to_string())
    }
}

fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(told) => return tell(&told),
    };
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&Failure::from(error)),
    };
    match runtime.block_on(run(arguments)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => fail(&failure),
    }
}

/// Prints clap's help, version or usage error, and returns the exit code.
fn tell(told: &clap::Error) -> ExitCode {
    // clap echoes an invalid argument without escaping control characters.
    if told.use_stderr() && std::env::args_os().any(|argument| argument.to_string_lossy().contains(escape::is_control))
    {
        output::talk(told.to_string().trim_end());
        return ExitCode::from(Exit::Usage as u8);
    }
    match told.print() {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe && !told.use_stderr() => {
            fail(&output::unwritten(&error))
        }
        Ok(()) | Err(_) => ExitCode::from(if told.use_stderr() { Exit::Usage as u8 } else { 0 }),
    }
}

fn fail(failure: &Failure) -> ExitCode {
    output::talk(&format!("scatterctl: {}", failure.text));
    ExitCode::from(failure.exit as u8)
}

async fn run(arguments: Arguments) -> Result<(), Failure> {
    let output = Output::new(arguments.output);
    let connections = &arguments.connections;
    match arguments.command {
        Command::Put(put) => data::put(&connections.gateway()?, &output, put).await,
        Command::Get(get) => data::get(&connections.gateway()?, &output, get).await,
        Command::Delete(delete) => data::delete(&connections.gateway()?, &output, delete).await,
        Command::Scan(scan) => keys::scan(&connections.gateway()?, &output, scan).await,
        Command::Export(export) => keys::export(&connections.gateway()?, &output, export).await,
        Command::Import(import) => keys::import(&connections.gateway()?, &output, import).await,
        Command::Ring(ring) => ring::ring(&connections.admin()?, &output, ring).await,
        Command::Groups(groups) => ring::groups(&connections.admin()?, &output, groups).await,
        Command::Nodes(arguments) => ring::nodes(&connections.admin()?, &output, arguments).await,
        Command::Lookup(lookup) => ring::lookup(&connections.admin()?, &output, lookup).await,
        Command::Split(split) => reshape::split(&connections.admin()?, &output, split).await,
        Command::Merge(merge) => reshape::merge(&connections.admin()?, &output, merge).await,
        Command::Repartition(shift) => reshape::repartition(&connections.admin()?, &output, shift).await,
        Command::Migrate(migrate) => reshape::migrate(&connections.admin()?, &output, migrate).await,
        Command::Drain(order) => drain::drain(connections, &output, order).await,
        Command::Recover(order) => ring::recover(&connections.admin()?, &output, order).await,
        Command::Undrain(order) => ring::order_node(&connections.admin()?, &output, order, "undrain").await,
        Command::RemoveNode(order) => ring::order_node(&connections.admin()?, &output, order, "remove").await,
        Command::Operations => reshape::operations(&connections.admin()?, &output).await,
        Command::Doctor => doctor::doctor(connections, &output).await,
        Command::Members(members) => ring::members(&connections.admin()?, &output, members).await,
        Command::TransferLeader(transfer) => ring::transfer_leader(&connections.admin()?, &output, transfer).await,
        Command::Login => security::login(connections, &output).await,
        Command::Logout => security::logout(&output),
        Command::Auth(command) => security::auth(connections, &output, command).await,
        Command::Certs(command) => security::certs(&output, command),
        Command::Bench(bench) => bench::bench(connections, &output, bench).await,
        Command::Dev(dev) => dev::dev(&output, dev).await,
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Arguments::command(), "scatterctl", &mut script);
            output.raw(&script)
        }
        Command::Manual { folder } => Ok(manual::write(Arguments::command(), &folder)?),
    }
}
