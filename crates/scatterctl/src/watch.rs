//! `scatterctl watch`.

mod connection;
mod events;

pub(crate) use connection::Connection;
pub(crate) use events::Event;

use crate::backoff::Backoff;
use crate::error::{Exit, Failure};
use crate::escape;
use crate::keys::{Row, invalid_row, printable};
use crate::output::{self, Output, print_stderr};
use crate::remote::{Remote, WATCH_PATH, encoded};
use crate::signals::{self, SignalStream};
use clap::{ArgGroup, Args};
use futures::FutureExt as _;
use reqwest::StatusCode;
use serde::Deserialize;
use serde_json::Value;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;
use tokio::time::sleep;

/// The time to wait for a signal after the output is closed. Ctrl-C also ends the reader, but must print the cursor.
const SIGNAL_DELAY: Duration = Duration::from_millis(100);

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("keys").required(true).multiple(true))]
pub(crate) struct Watch {
    /// The key to watch
    #[arg(group = "keys", conflicts_with_all = ["prefix", "start", "end", "segment"])]
    key: Option<OsString>,
    /// Watches all keys with this prefix
    #[arg(long, group = "keys", conflicts_with_all = ["start", "end", "segment"])]
    prefix: Option<OsString>,
    /// Watches keys from this key (inclusive), within its partition
    #[arg(long, value_name = "KEY", group = "keys")]
    start: Option<OsString>,
    /// Watches keys up to this key (exclusive), within its partition
    #[arg(long, value_name = "KEY", group = "keys")]
    end: Option<OsString>,
    /// Watches one of COUNT equal parts of the ring, numbered from 0; 0/1 is the whole ring
    #[arg(long, value_name = "INDEX/COUNT", group = "keys", conflicts_with_all = ["start", "end"])]
    segment: Option<OsString>,
    /// Omits values
    #[arg(long)]
    keys_only: bool,
    /// Prints `whole` whenever the changes so far contain only whole transactions
    #[arg(long)]
    whole: bool,
    /// Starts with the next change, or with the current state of the keys [default: now]
    #[arg(long, value_name = "START", value_parser = ["now", "state"])]
    from: Option<String>,
    /// Continues the same watch from a cursor that it printed
    #[arg(long, conflicts_with = "from", allow_hyphen_values = true)]
    cursor: Option<String>,
}

impl Watch {
    fn path(&self) -> String {
        let parameters = [
            ("key", self.key.as_deref()),
            ("prefix", self.prefix.as_deref()),
            ("start", self.start.as_deref()),
            ("end", self.end.as_deref()),
            ("segment", self.segment.as_deref()),
            ("keys_only", self.keys_only.then_some(OsStr::new("true"))),
            ("whole", self.whole.then_some(OsStr::new("true"))),
            ("from", self.from.as_deref().map(OsStr::new)),
        ];
        let pair = |(name, value): (&str, Option<&OsStr>)| Some(format!("{name}={}", encoded(value?.as_bytes())));
        format!("{WATCH_PATH}?{}", parameters.into_iter().filter_map(pair).collect::<Vec<_>>().join("&"))
    }
}

pub(crate) async fn watch(remote: &Remote, output: Output, watch: Watch) -> Result<(), Failure> {
    if watch.key.as_ref().is_some_and(|key| key.as_bytes().ends_with(b"/")) {
        print_stderr("this watches a single key; use --prefix for all keys that start with it");
    }
    let mut signals = SignalStream::install()?;
    let mut watcher = Watcher { remote, output, watch, backoff: Backoff::default() };
    let ended = tokio::select! {
        signal = signals.next() => Ok(signal),
        () = output::stdout_closed().then(|()| sleep(SIGNAL_DELAY)) => return Ok(()),
        result = watcher.run() => match result {
            Ok(()) => return Ok(()),
            Err(failure) if failure.exit == Exit::Usage => return Err(failure),
            Err(failure) => Err(failure),
        },
    };
    if let Some(cursor) = watcher.watch.cursor.filter(|_| !output.is_json()) {
        print_stderr(&format!("continue with --cursor {cursor}"));
    }
    signals::exit_by(ended?)
}

/// The data of a `changes` event.
#[derive(Deserialize)]
struct Changes {
    changes: Vec<Change>,
}

#[derive(Deserialize)]
struct Change {
    version: u64,
    /// The cause, if the key was deleted.
    deleted: Option<String>,
    #[serde(flatten)]
    row: Row,
}

struct Watcher<'a> {
    remote: &'a Remote,
    output: Output,
    /// The arguments. Their cursor advances after each printed event.
    watch: Watch,
    backoff: Backoff,
}

impl<'a> Watcher<'a> {
    /// Prints events until the reader closes the pipe or a permanent error occurs.
    async fn run(&mut self) -> Result<(), Failure> {
        // The first connection is not retried, so that a wrong URL is reported.
        let mut result = self.follow(self.connect().await?).await;
        let remote = self.remote;
        let is_temporary = |failure: &&Failure| match failure.status {
            // During an upgrade, a load balancer can pick a gateway that has no route for watches.
            Some(StatusCode::NOT_FOUND) => true,
            Some(StatusCode::UNAUTHORIZED) => remote.reload_credentials(),
            _ => failure.is_temporary(),
        };
        while let Some(failure) = result.as_ref().err().filter(is_temporary) {
            self.backoff.pause(failure).await;
            result = async { self.follow(self.connect().await?).await }.await;
        }
        result
    }

    async fn connect(&self) -> Result<Connection<'a>, Failure> {
        Connection::open(self.remote, &self.watch.path(), self.watch.cursor.as_deref()).await
    }

    /// Prints the events of one connection. Returns `Ok` if the reader has closed the pipe.
    async fn follow(&mut self, mut connection: Connection<'a>) -> Result<(), Failure> {
        loop {
            let event = connection.next().await?;
            let (output, text) = (self.output, self.format(&event)?);
            // Another thread writes, so that a full pipe does not block the handling of signals.
            let written = tokio::task::spawn_blocking(move || output.write_if_open(text.as_bytes()));
            if !written.await.map_err(std::io::Error::from)?? {
                return Ok(());
            }
            self.watch.cursor = event.id.or(self.watch.cursor.take());
            if event.name == "live" {
                self.backoff = Backoff::default();
                if !output.is_json() {
                    print_stderr("watching for changes");
                }
            }
        }
    }

    fn format(&self, event: &Event) -> Result<String, Failure> {
        let mut data = serde_json::from_str(&event.data).map(Value::Object).map_err(|_| invalid(event))?;
        if self.output.is_json() {
            data["event"] = event.name.as_str().into();
            data["cursor"] = event.id.as_deref().into();
            return Ok(escape::json(&format!("{data}\n")).into_owned());
        }
        match event.name.as_str() {
            "reset" => Ok("reset\n".into()),
            "live" | "whole" if self.watch.whole => Ok("whole\n".into()),
            "changes" => {
                let Changes { changes } = Changes::deserialize(&data).map_err(|_| invalid(event))?;
                changes.iter().map(|change| self.format_change(change).map_err(invalid_row)).collect()
            }
            _ => Ok(String::new()),
        }
    }

    fn format_change(&self, Change { version, deleted, row }: &Change) -> Result<String, String> {
        let key = printable(&row.key()?);
        Ok(match deleted {
            Some(cause) => format!("delete\t{key}\t{version}\t{}\n", output::text_cell(cause)),
            None if self.watch.keys_only => format!("put\t{key}\t{version}\n"),
            None => format!("put\t{key}\t{version}\t{}\n", printable(&row.value()?)),
        })
    }
}

pub(crate) fn invalid(event: &Event) -> Failure {
    Failure::new(Exit::Error, format!("the server sent an invalid `{}` event", event.name))
}
