//! Chirp is a small Twitter-like web application. All of its state is in Scatter, so any number of Chirp processes can
//! serve the same users. `docs/tutorial/chirp.md` is the tutorial.
//!
//! Read [`store`] first, which has the transactions and scans. [`live`] turns watches into a live timeline, and [`web`]
//! serves both over HTTP.

mod error;
mod live;
mod name;
mod store;
mod web;

use clap::Parser;
use scatter_client::{Client, ClientConfig, Key};
use std::error::Error;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;
use tokio::net::TcpListener;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A small Twitter-like web application on Scatter.
#[derive(Parser)]
#[command(args_override_self = true)]
struct Options {
    /// The address of the web page. Chirp has no passwords: anyone who can reach it can act as any user.
    #[arg(long, default_value = "127.0.0.1:8082")]
    listen: SocketAddr,
    /// The peer addresses of some Scatter nodes.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003")]
    seeds: Vec<String>,
    /// The name of the cluster.
    #[arg(long, default_value = "scatter")]
    cluster_name: String,
}

#[tokio::main]
async fn main() -> ExitCode {
    let Err(error) = serve(Options::parse()).await else { return ExitCode::SUCCESS };
    eprintln!("chirp: {error}");
    ExitCode::FAILURE
}

#[allow(clippy::print_stdout, reason = "the program prints its address")]
async fn serve(Options { listen, seeds, cluster_name }: Options) -> Result<(), Box<dyn Error>> {
    let listener = TcpListener::bind(listen).await.map_err(|error| format!("cannot listen on {listen}: {error}"))?;
    let client = Client::connect(ClientConfig { seeds, cluster_name, ..ClientConfig::default() }).await?;
    // A new cluster enables transactions a few seconds after its start.
    while let Err(error) = client.get_many(&[Key::new("chirp")?]).await {
        eprintln!("waiting for Scatter: {error}");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    println!("Chirp is ready at http://{}/", listener.local_addr()?);
    Ok(axum::serve(listener, web::router(store::Store::new(client))).await?)
}
