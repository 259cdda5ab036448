//! `scatterctl dev`: runs nodes, a gateway and the admin server as separate processes on 127.0.0.1.
//!
//! Node i listens on port 7000+i for peers and on 7100+i for HTTP. The gateway uses port 8080 and the admin
//! server 8081. Data, logs and PID files are in one directory, which the next run reuses. A process that exits is
//! reported but not restarted. The processes inherit settings from the environment.

mod cluster_dir;
mod grow;
mod layout;
mod presplit;
mod process;
mod secure;

use crate::address::Address;
use crate::arguments::Dev;
use crate::credentials::ServerCredentials;
use crate::error::{Exit, Failure};
use crate::output::{Output, print_stderr};
use crate::remote::Remote;
use crate::server::Server;
use crate::signals::SignalStream;
use cluster_dir::ClusterDir;
use layout::{Layout, Member};
use process::{ChildProcess, probe_readyz, running_pid, terminate};
use serde_json::json;
use std::collections::BTreeSet;
use std::os::unix::process::CommandExt as _;
use std::time::Duration;
use tokio::time::Instant;

/// The timeouts for the cluster to become ready and to stop.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The intervals for polling the processes and for printing progress.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The interval for checking whether the cluster is still running after all child processes have exited. At that point,
/// only nodes that the user restarted by hand can remain.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn dev(output: &Output, mut arguments: Dev) -> Result<(), Failure> {
    let dir = ClusterDir::open(&arguments.data)?;
    arguments.secure |= secure::was_secured(&dir);
    if let Some(number) = arguments.only {
        return exec_node(&dir, &arguments, number);
    }
    if let Some(count) = arguments.add {
        return grow::add(&dir, output, count).await;
    }
    let boundaries = presplit::boundaries(arguments.groups.unwrap_or(1), &arguments.split_at)?;
    let _lock = dir.lock()?;
    // Discard any `--add` request that is left over from an earlier run.
    grow::requested(&dir);
    let layout = Layout::load_or_create(&dir, arguments.nodes, arguments.ports)?;
    if arguments.secure {
        secure::prepare(&dir)?;
    }
    if !boundaries.is_empty() {
        presplit::keep_boundaries(&dir)?;
    }
    let members = layout.members(&arguments);
    for member in &members {
        if let Some(pid) = running_pid(&dir, &member.name) {
            let text = format!(
                "{} still runs as pid {pid}, left over from an earlier run; stop it with: kill {pid}",
                member.name
            );
            return Err(Failure::new(Exit::Error, text));
        }
    }
    // Ctrl-C also stops a cluster that a script has started in the background, where SIGINT is ignored.
    let mut signals = SignalStream::install_overriding(&[libc::SIGINT, libc::SIGTERM])?;
    dir.write_pid("run", std::process::id())?;
    print_stderr(&format!("starting {} nodes, a gateway and the admin page on {}", layout.nodes, dir.shown()));
    let mut cluster = Cluster { dir: &dir, layout, members, running: Vec::new() };
    let ended = tokio::select! {
        ended = cluster.serve(output, &arguments, &boundaries) => ended,
        _ = signals.next() => Ok(()),
    };
    let stopped = cluster.stop(&mut signals).await;
    ended.and(stopped)
}

/// Replaces the `scatterctl` process with the server process of node `number`, using `exec`.
fn exec_node(dir: &ClusterDir, arguments: &Dev, number: u16) -> Result<(), Failure> {
    let layout = Layout::load(dir, arguments.ports)?;
    let name = layout::node_name(number);
    let Some(member) = layout.members(arguments).into_iter().find(|member| member.name == name) else {
        let text = format!("there are {} nodes on {}, and no {name}", layout.nodes, dir.shown());
        return Err(Failure::new(Exit::Usage, text));
    };
    if let Some(pid) = running_pid(dir, &name) {
        return Err(Failure::new(Exit::Error, format!("{name} already runs as pid {pid}")));
    }
    let mut command = member.command(dir)?;
    print_stderr(&format!("{name} in the foreground: {}", member.url()));
    dir.write_pid(&name, std::process::id())?;
    Err(Failure::from(command.exec()))
}

/// Returns a client for the cluster's admin server at `url`, with the operator's rights.
fn admin_remote(dir: &ClusterDir, url: &str) -> Result<Remote, Failure> {
    let is_secure = url.starts_with("https:");
    let credentials = if is_secure { secure::credentials(dir, "operator") } else { ServerCredentials::default() };
    let address = Address::parse(url).map_err(|why| Failure::new(Exit::Error, why))?;
    Remote::new(Server::Admin, address, &credentials, None)
}

struct Cluster<'a> {
    dir: &'a ClusterDir,
    layout: Layout,
    members: Vec<Member>,
    running: Vec<ChildProcess>,
}

impl Cluster<'_> {
    /// Starts and monitors all processes. Returns an error when none is left running.
    async fn serve(&mut self, output: &Output, arguments: &Dev, boundaries: &BTreeSet<String>) -> Result<(), Failure> {
        for member in &self.members {
            self.running.push(ChildProcess::start(self.dir, member)?);
        }
        self.wait_ready().await?;
        if let Some(admin) = self.admin_url().filter(|_| !boundaries.is_empty()) {
            presplit::split(&admin_remote(self.dir, &admin)?, boundaries).await?;
        }
        self.print_summary(output, arguments)?;
        self.watch(arguments).await
    }

    fn admin_url(&self) -> Option<String> {
        self.members.iter().find(|member| member.name == layout::ADMIN).map(Member::url)
    }

    async fn wait_ready(&mut self) -> Result<(), Failure> {
        let (began, mut last_progress) = (Instant::now(), Instant::now());
        let mut waiting: Vec<&Member> = self.members.iter().collect();
        loop {
            if let Some((name, how)) = self.running.iter_mut().find_map(ChildProcess::exit_status) {
                let text =
                    format!("{name} exited {how} before it was ready; last log lines:\n{}", self.dir.log_tail(&name));
                return Err(Failure::new(Exit::Error, text));
            }
            let mut still = Vec::new();
            for member in waiting {
                if let Err(why) = probe_readyz(member.port).await {
                    still.push((member, why));
                }
            }
            let Some((first, why)) = still.first() else { return Ok(()) };
            let names = still.iter().map(|(member, _)| member.name.as_str()).collect::<Vec<_>>().join(", ");
            if began.elapsed() >= READY_TIMEOUT {
                let text =
                    format!("not ready after {} s: {names}; {} says: {why}", READY_TIMEOUT.as_secs(), first.name);
                return Err(Failure::new(Exit::Error, text));
            }
            if last_progress.elapsed() >= PROGRESS_INTERVAL {
                print_stderr(&format!("waiting for: {names}"));
                last_progress = Instant::now();
            }
            waiting = still.into_iter().map(|(member, _)| member).collect();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Prints the cluster's addresses and example commands.
    fn print_summary(&self, output: &Output, arguments: &Dev) -> Result<(), Failure> {
        let url = Member::url;
        let pid = |member: &Member| running_pid(self.dir, &member.name);
        let consul = self.members.iter().find_map(Member::consul_url);
        if output.is_json() {
            let shown = self.members.iter().map(
                |member| json!({ "name": member.name, "http": url(member), "peer": member.peer, "pid": pid(member) }),
            );
            let programs: Vec<_> = shown.collect();
            let gateway = self.members.iter().find(|member| member.name == layout::GATEWAY);
            let ui = gateway.map(|gateway| format!("{}/ui/", gateway.url()));
            return output.json(&json!({ "programs": programs, "ui": ui, "consul": consul, "data": self.dir.shown() }));
        }
        let mut text = "\nScatter is ready. Ctrl-C stops it.\n".to_owned();
        let (mut gateway, mut admin) = (String::new(), String::new());
        for member in &self.members {
            match member.name.as_str() {
                layout::GATEWAY => gateway = url(member),
                layout::ADMIN => admin = url(member),
                _ => {}
            }
        }
        text.push_str(&format!(
            "  data      {gateway}/v1/kv/{{key}}\n  keys      {gateway}/ui/\n  admin     {admin}/\n"
        ));
        text.extend(consul.map(|url| format!("  consul    {url}\n")));
        for member in self.members.iter().filter(|member| member.peer.is_some()) {
            let pid = pid(member).map_or_else(|| "gone".to_owned(), |pid| pid.to_string());
            text.push_str(&format!("  {:<9} {}   pid {pid}\n", member.name.replace('-', " "), url(member)));
        }
        let own = std::env::args().next().unwrap_or_else(|| "scatterctl".to_owned());
        let mut flags = if admin == "http://127.0.0.1:8081" { String::new() } else { format!(" --admin {admin}") };
        let mut curl = "curl".to_owned();
        if self.members.iter().any(|member| member.is_secure) {
            let files = secure::security_dir(self.dir).display().to_string();
            flags.push_str(&format!(" --authority {files}/authority.pem --token-file {files}/operator.token"));
            curl.push_str(&format!(" --cacert {files}/authority.pem -H @{files}/app.header"));
            text.push_str(&format!(
                "  users     {files}/auth.toml; log in to both pages with {files}/operator.token\n"
            ));
        }
        text.push_str(&format!("  command   {own}{flags} ring\n  logs      {}/*.log\n", self.dir.shown()));
        text.push_str(&format!("  grow      {own} dev --add 3 --data {}\n", arguments.data.display()));
        text.push_str(&format!(
            "Try:  {curl} -X PUT --data hello {gateway}/v1/kv/greeting\n      {curl} {gateway}/v1/kv/greeting"
        ));
        output.line(&text)
    }

    /// Starts `count` more nodes and returns them.
    fn grow(&mut self, count: u16, is_secure: bool) -> Result<&[Member], Failure> {
        let first = self.members.len();
        for member in self.layout.grow(count, is_secure)? {
            self.running.push(ChildProcess::start(self.dir, &member)?);
            print_stderr(&format!("added {}: {}", member.name, member.url()));
            self.members.push(member);
        }
        Ok(&self.members[first..])
    }

    /// Supervises the cluster until no process is left running. Starts the nodes that `scatterctl dev --add` requests,
    /// and reports each process that exits.
    async fn watch(&mut self, arguments: &Dev) -> Result<(), Failure> {
        loop {
            while let Some((name, how)) = self.running.iter_mut().find_map(ChildProcess::exit_status) {
                self.running.retain(|running| running.name != name);
                print_stderr(&format!("{name} exited {how}; its log: {}", self.dir.log(&name).display()));
                if let Some(number) = layout::node_number(&name) {
                    print_stderr(&format!("start it again with: {}", restart_command(arguments, number)));
                }
            }
            let admin = self.admin_url();
            if let Some(count) = grow::requested(self.dir)
                && let Err(error) = grow::reply(self.dir, admin, self.grow(count, arguments.secure))
            {
                print_stderr(&format!("cannot reply to `scatterctl dev --add`: {error}"));
            }
            // Manually restarted nodes may still be running after all child processes have exited.
            let is_over = self.running.is_empty()
                && !self.members.iter().any(|member| running_pid(self.dir, &member.name).is_some());
            if is_over {
                return Err(Failure::new(Exit::Error, "nothing is left running"));
            }
            tokio::time::sleep(if self.running.is_empty() { SLOW_POLL_INTERVAL } else { POLL_INTERVAL }).await;
        }
    }

    /// Stops all processes, including manually restarted nodes.
    async fn stop(&mut self, signals: &mut SignalStream) -> Result<(), Failure> {
        let dir = self.dir;
        let alive = |cluster: &mut Self| -> Vec<String> {
            // Reap the children that have exited.
            cluster.running.iter_mut().for_each(|running| drop(running.exit_status()));
            let names = cluster.members.iter().map(|member| &member.name);
            names.filter(|name| running_pid(dir, name).is_some()).cloned().collect()
        };
        let mut left = alive(self);
        if !left.is_empty() {
            print_stderr(&format!("stopping: {}", left.join(", ")));
        }
        let end = |left: &[String], signal| left.iter().for_each(|name| terminate(dir, name, signal));
        end(&left, libc::SIGTERM);
        let (began, mut killed) = (Instant::now(), false);
        while !left.is_empty() {
            if began.elapsed() >= STOP_TIMEOUT && !killed {
                print_stderr(&format!(
                    "still running after {} s, killing: {}",
                    STOP_TIMEOUT.as_secs(),
                    left.join(", ")
                ));
                end(&left, libc::SIGKILL);
                killed = true;
            }
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                // A second SIGTERM makes the programs exit immediately.
                _ = signals.next() => end(&left, libc::SIGTERM),
            }
            left = alive(self);
        }
        self.members
            .iter()
            .map(|member| member.name.as_str())
            .chain(["run"])
            .for_each(|name| self.dir.remove_pid(name));
        print_stderr(&format!("stopped; the data stays in {}", self.dir.shown()));
        if killed { Err(Failure::new(Exit::Error, "some processes had to be killed")) } else { Ok(()) }
    }
}

/// Returns the command that restarts a node of this cluster.
fn restart_command(arguments: &Dev, number: u16) -> String {
    let mut command = std::env::args().next().unwrap_or_else(|| "scatterctl".to_owned());
    command.push_str(&format!(" dev --only {number} --data {}", arguments.data.display()));
    if arguments.ports != 0 {
        command.push_str(&format!(" --ports {}", arguments.ports));
    }
    command
}
