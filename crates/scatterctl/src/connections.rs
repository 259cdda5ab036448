//! Builds the HTTP clients from the global options and environment variables.

use crate::address::Address;
use crate::credentials::Credentials;
use crate::duration::duration;
use crate::error::{Exit, Failure};
use crate::remote::Remote;
use crate::server::Server;
use clap::Args;
use std::time::Duration;

/// The global options for connecting to servers.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Connections {
    /// Gateway or node for data commands, or several with commas [default: $SCATTER_GATEWAY or http://127.0.0.1:8080]
    #[arg(long, value_name = "URL", global = true)]
    gateway: Option<String>,
    /// Admin server for cluster commands [default: $SCATTER_ADMIN or http://127.0.0.1:8081]
    #[arg(long, value_name = "URL", global = true)]
    admin: Option<String>,
    /// Request timeout, such as 500ms, 5s or 2m [default: 5s, or 90s for admin operations]
    #[arg(long, value_name = "TIME", value_parser = duration, global = true)]
    timeout: Option<Duration>,
    #[command(flatten)]
    pub(crate) credentials: Credentials,
}

impl Connections {
    pub(crate) fn gateway(&self) -> Result<Remote, Failure> {
        self.remote(Server::Gateway)
    }

    pub(crate) fn admin(&self) -> Result<Remote, Failure> {
        self.remote(Server::Admin)
    }

    /// Returns a client for the admin server and, separately, the value of `--timeout`. The client uses the default
    /// timeout for each request, because a command that polls applies `--timeout` to its total running time.
    pub(crate) fn admin_for_polling(&self) -> Result<(Remote, Option<Duration>), Failure> {
        let each = Self { timeout: None, ..self.clone() };
        Ok((each.admin()?, self.timeout))
    }

    /// Returns `scatterctl`, followed by the `--admin` flag without credentials if the user gave one. Suggested
    /// commands start with this.
    pub(crate) fn command_prefix(&self) -> String {
        let Some(Ok(addresses)) = self.admin.as_deref().map(Address::parse_list) else {
            return "scatterctl".to_owned();
        };
        format!("scatterctl --admin {}", Vec::from_iter(addresses.into_iter().map(|it| it.shown)).join(","))
    }

    /// Returns a server's URL if a flag or an environment variable sets it.
    fn url(&self, server: Server) -> Option<String> {
        let flag = if server == Server::Gateway { &self.gateway } else { &self.admin };
        flag.clone().or_else(|| std::env::var(server.variable()).ok())
    }

    pub(crate) fn addresses(&self, server: Server) -> Result<Vec<Address>, Failure> {
        let default = if server == Server::Gateway { "http://127.0.0.1:8080" } else { "http://127.0.0.1:8081" };
        Address::parse_list(self.url(server).as_deref().unwrap_or(default))
            .map_err(|text| Failure::new(Exit::Usage, text))
    }

    fn remote(&self, server: Server) -> Result<Remote, Failure> {
        self.remote_at(server, self.addresses(server)?)
    }

    fn remote_at(&self, server: Server, addresses: Vec<Address>) -> Result<Remote, Failure> {
        let with_credentials = |address: Address| self.credentials.for_server(&address).map(|found| (address, found));
        let servers = addresses.into_iter().map(with_credentials).collect::<Result<_, _>>()?;
        Remote::with_failover(server, servers, self.timeout)
    }

    /// Returns a separate client for each of the user's gateways. See [`Self::named_servers`].
    pub(crate) fn each_gateway(&self) -> Result<Vec<Remote>, Failure> {
        if !self.named_servers().contains(&Server::Gateway) {
            return Ok(Vec::new());
        }
        self.addresses(Server::Gateway)?.into_iter().map(|it| self.remote_at(Server::Gateway, vec![it])).collect()
    }

    /// Returns the servers (gateway, admin server) whose URL the user has set, or both if neither URL is set. If only
    /// one URL is set, the other server is left out, so that the user's token is not sent to an unknown program on that
    /// server's default port.
    pub(crate) fn named_servers(&self) -> Vec<Server> {
        let both = [Server::Gateway, Server::Admin];
        let named: Vec<_> = both.into_iter().filter(|server| self.url(*server).is_some()).collect();
        if named.is_empty() { both.into() } else { named }
    }
}
