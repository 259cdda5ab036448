//! `scatterctl lock`: acquires a lock, runs a command under a supervisor, and releases the lock.

mod descendants;
mod job;
mod relay;
mod supervised;
mod supervisor;
mod system;
mod terminal;

use crate::backoff::Backoff;
use crate::duration::duration;
use crate::error::{Exit, Failure};
use crate::keys::printable;
use crate::notices;
use crate::output::print_stderr;
use crate::remote::{Remote, key_path};
use crate::response::{HttpResponse, version};
use crate::server::Effect;
use crate::sessions::{self, Session, session_ttl, uptime};
use crate::signals::{self, SignalStream};
use clap::Args;
use reqwest::header::IF_NONE_MATCH;
use reqwest::{Method, RequestBuilder, StatusCode};
use std::ffi::{OsStr, OsString};
use std::io::IsTerminal as _;
use std::os::unix::ffi::OsStrExt as _;
use std::pin::pin;
use std::time::Duration;
use supervised::Supervised;
use supervisor::TICK;
use terminal::TerminalSettings;
use tokio::time::{Instant, sleep, sleep_until, timeout};

pub(crate) const LOCK_HELP: &str = "\
The command's environment has SCATTER_FENCING_TOKEN, SCATTER_LOCK_KEY and SCATTER_SESSION.

The lock is held until the command and all its background processes have exited. On systems other than Linux, a \
process whose parent has exited is neither awaited nor ended.

The exit code is that of the command. It is 4 if another client still holds the lock when the wait ends, and 9 if the \
lock is lost while the command runs.";

/// The maximum wait of one request for the lock. The next request joins the end of the queue.
const MAX_QUEUE_WAIT: Duration = Duration::from_secs(600);
/// The time between two reads of the key while a request waits for the lock.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The duration of a long poll that checks the key of a held lock.
const KEY_POLL: Duration = Duration::from_secs(10);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time after which the user is told about a wait.
const NOTICE_DELAY: Duration = Duration::from_secs(1);
/// The time between SIGTERM and SIGKILL is half of the untrusted part of the time to live, up to `MAX_GRACE`.
const GRACE_PERCENT: u32 = 5;
const MAX_GRACE: Duration = Duration::from_secs(10);

#[derive(Args, Debug)]
pub(crate) struct Lock {
    /// The key of the lock
    key: OsString,
    /// Time after which the lock of a dead holder is released, from 2s to 24h
    #[arg(long, value_name = "TIME", value_parser = session_ttl, default_value = "15s")]
    ttl: Duration,
    /// Maximum time to wait for the lock [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    wait: Option<Duration>,
    /// Fails at once if the lock is held
    #[arg(long, conflicts_with = "wait")]
    no_wait: bool,
    /// The value of the key while the lock is held [default: HOST:PID]
    #[arg(long)]
    value: Option<OsString>,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Runs the supervisor or the relay, if this process was started as one.
pub(crate) fn run_if_helper() -> Option<std::io::Result<()>> {
    let mut arguments = std::env::args_os();
    match arguments.next()?.to_str()? {
        supervisor::NAME => Some(supervisor::run(arguments)),
        relay::NAME => Some(relay::run()),
        _ => None,
    }
}

/// Returns the exit code of the command.
pub(crate) async fn lock(remote: &Remote, lock: Lock) -> Result<i32, Failure> {
    let give_up = lock.wait.or(lock.no_wait.then_some(Duration::ZERO)).map(|wait| Instant::now() + wait);
    let holder = Holder { remote, path: key_path(&lock.key)?, name: printable(lock.key.as_bytes()), give_up, lock };
    let mut signals = SignalStream::install()?;
    let mut is_first = true;
    loop {
        let session = tokio::select! {
            session = holder.open_session(std::mem::take(&mut is_first)) => session?,
            signal = signals.next() => signals::exit_by(signal),
        };
        let result = holder.use_session(&session, &mut signals).await;
        // Ending the session also undoes a request for the lock whose outcome is unknown.
        tokio::select! {
            () = holder.release(&session) => {}
            _ = signals.next(), if matches!(result, Ok(Outcome::Interrupted(_))) => {}
        }
        notices::flush();
        match result {
            Ok(Outcome::Exited(code)) => return Ok(code),
            Ok(Outcome::Interrupted(signal)) => signals::exit_by(signal),
            // The session has ended before the command started, so a new session can wait again.
            Err(failure) if failure.exit == Exit::NotFound => {
                holder.pause_or_fail(&mut Backoff::default(), failure).await?;
            }
            Err(failure) => return Err(failure),
        }
    }
}

enum Outcome {
    Exited(i32),
    Interrupted(libc::c_int),
}

struct Holder<'a> {
    remote: &'a Remote,
    lock: Lock,
    path: String,
    /// The key, for messages.
    name: String,
    give_up: Option<Instant>,
}

impl Holder<'_> {
    fn remaining_wait(&self) -> Duration {
        self.give_up.map_or(Duration::MAX, |give_up| give_up.saturating_duration_since(Instant::now()))
    }

    /// Sleeps before a retry, or fails if the wait is over.
    async fn pause_or_fail(&self, backoff: &mut Backoff, failure: Failure) -> Result<(), Failure> {
        if self.remaining_wait().is_zero() {
            return Err(Failure::new(Exit::Unavailable, format!("{}; the command was not started", failure.text)));
        }
        backoff.pause(&failure).await;
        Ok(())
    }

    async fn open_session(&self, mut is_first: bool) -> Result<Session, Failure> {
        let mut backoff = Backoff::default();
        loop {
            match sessions::create(self.remote, self.lock.ttl).await {
                // The first connection is not retried, so that a wrong URL is reported.
                Err(failure) if is_first && failure.exit == Exit::Unavailable && failure.status.is_none() => {
                    return Err(failure);
                }
                Err(failure) if failure.is_temporary() => self.pause_or_fail(&mut backoff, failure).await?,
                result => return result,
            }
            is_first = false;
        }
    }

    async fn use_session(&self, session: &Session, signals: &mut SignalStream) -> Result<Outcome, Failure> {
        let mut keep_alive = pin!(session.keep_alive(self.remote));
        let token = tokio::select! {
            biased;
            signal = signals.next() => return Ok(Outcome::Interrupted(signal)),
            failure = &mut keep_alive => return Err(failure),
            token = self.acquire_with_notice(session) => token?,
        };
        let lost = async {
            tokio::select! {
                failure = keep_alive => failure.text,
                reason = self.wait_for_key_loss(token) => reason.to_owned(),
            }
        };
        self.run_command(session, token, lost, signals).await
    }

    async fn acquire_with_notice(&self, session: &Session) -> Result<u64, Failure> {
        let mut acquire = pin!(self.acquire(session));
        tokio::select! {
            token = &mut acquire => return token,
            () = sleep(NOTICE_DELAY), if std::io::stderr().is_terminal() => {}
        }
        print_stderr(&format!("waiting for the lock {}", self.name));
        acquire.await
    }

    /// Waits for the lock, and returns its fencing token.
    async fn acquire(&self, session: &Session) -> Result<u64, Failure> {
        let value = self.lock.value.clone().unwrap_or_else(host_and_pid);
        let (mut backoff, mut attempt, mut max_wait) = (Backoff::default(), 0_u64, MAX_QUEUE_WAIT);
        let response = loop {
            let request = || {
                let request = self.remote.long_poll(Method::PUT, &self.path, self.remaining_wait().min(max_wait));
                let request = request.query(&[("session", &session.id)]).header(IF_NONE_MATCH, "*");
                let request = request.header("Idempotency-Key", format!("\"{}-{attempt}\"", session.id));
                request.body(value.as_bytes().to_vec())
            };
            let result = tokio::select! {
                result = self.remote.send(request(), Effect::Write) => result,
                result = self.resend_if_stalled(request, value.as_bytes()) => result,
            };
            match result {
                Err(failure) if failure.exit == Exit::ConditionFailed => {
                    if self.remaining_wait().is_zero() {
                        return Err(Failure::new(failure.exit, format!("another client holds the lock {}", self.name)));
                    }
                    // Only this outcome is final for an idempotency key. After any other failure, a request with a new
                    // idempotency key could wait for the lock that its predecessor has acquired.
                    attempt += 1;
                }
                Err(failure) if is_wait_too_long(&failure) && max_wait > MIN_POLL_INTERVAL => max_wait /= 2,
                Err(failure) if failure.is_temporary() => self.pause_or_fail(&mut backoff, failure).await?,
                result => break result?,
            }
        };
        self.wait_for_recent_keep_alive(session).await?;
        version(&response.headers).ok_or_else(|| self.remote.foreign(response.status, &response.headers, Effect::Write))
    }

    /// Returns the outcome of a waiting request whose gateway has stalled, possibly after acquiring the lock. A copy of
    /// the request is sent unless the key shows another holder. The original keeps its place in the queue.
    async fn resend_if_stalled(
        &self,
        request: impl Fn() -> RequestBuilder,
        value: &[u8],
    ) -> Result<HttpResponse, Failure> {
        loop {
            sleep(STALL_CHECK_INTERVAL).await;
            let key = self.remote.send(self.remote.data_request(Method::GET, &self.path), Effect::Read).await;
            if key.is_ok_and(|key| key.body != value) {
                continue;
            }
            match self.remote.send(request().timeout(self.remote.timeout()), Effect::Write).await {
                Err(failure) if failure.exit != Exit::ConditionFailed => {}
                result => return result,
            }
        }
    }

    /// After a pause or an outage, the reply that grants the lock can be older than the end of the session.
    async fn wait_for_recent_keep_alive(&self, session: &Session) -> Result<(), Failure> {
        let mut renewed = session.renewed.subscribe();
        let recent = renewed.wait_for(|sent| uptime() < *sent + session.ttl / 2);
        let result = timeout(self.remaining_wait().max(self.remote.timeout()), recent).await;
        result.map(drop).map_err(|_| Failure::new(Exit::Unavailable, "keep-alives fail; the command was not started"))
    }

    /// Returns the reason once another client has deleted or overwritten the key.
    async fn wait_for_key_loss(&self, token: u64) -> &'static str {
        let (mut has_warned, mut wait) = (false, KEY_POLL);
        loop {
            let next = Instant::now() + MIN_POLL_INTERVAL;
            let request = self.remote.long_poll(Method::GET, &self.path, wait);
            match self.remote.send(request.header(IF_NONE_MATCH, format!("\"{token}\"")), Effect::Read).await {
                Ok(response) if version(&response.headers) != Some(token) => return "its key was overwritten",
                Err(failure) if failure.exit == Exit::NotFound => return "its key was deleted",
                Err(failure) if is_wait_too_long(&failure) && wait > MIN_POLL_INTERVAL => wait /= 2,
                Err(failure) if failure.status != Some(StatusCode::NOT_MODIFIED) && !failure.is_temporary() => {
                    if !std::mem::replace(&mut has_warned, true) {
                        notices::post(&format!("cannot check the lock's key: {}", failure.text));
                    }
                    sleep(KEY_POLL).await;
                }
                _ => sleep_until(next).await,
            }
        }
    }

    /// Runs the command until all its processes have exited, and ends them early if `lost` returns a reason.
    async fn run_command(
        &self,
        session: &Session,
        token: u64,
        lost: impl Future<Output = String>,
        signals: &mut SignalStream,
    ) -> Result<Outcome, Failure> {
        let token = token.to_string();
        let variables = [
            ("SCATTER_FENCING_TOKEN", OsStr::new(&token)),
            ("SCATTER_LOCK_KEY", &self.lock.key),
            ("SCATTER_SESSION", OsStr::new(&session.id)),
        ];
        let grace = (session.ttl * GRACE_PERCENT / 100).min(MAX_GRACE);
        let mut renewed = session.renewed.subscribe();
        let terminal = TerminalSettings::save();
        let mut command = Supervised::start(&self.lock.command, &variables, session.trusted_until(), grace)?;
        let (mut lost, mut reason, mut is_interrupted) = (pin!(lost), None, false);
        let code = loop {
            tokio::select! {
                biased;
                signal = signals.next() => {
                    is_interrupted |= signal == libc::SIGINT;
                    command.forward(signal);
                }
                code = command.wait() => break code,
                text = &mut lost, if reason.is_none() => {
                    reason = Some(text);
                    command.set_deadline(uptime().min(session.trusted_until()));
                }
                _ = renewed.changed(), if reason.is_none() => command.set_deadline(session.trusted_until()),
            }
        };
        if let Some(terminal) = terminal.filter(|_| !matches!(code, Ok(Some(_)))) {
            terminal.restore();
        }
        match code? {
            Some(code) if code == signals::exit_code(libc::SIGINT) => {
                // Ctrl-C reaches this process and the command together, but the runtime can report the exit first. It
                // reports a caught signal before it fires a timer.
                let is_interrupted = is_interrupted || timeout(TICK, signals.next()).await == Ok(libc::SIGINT);
                Ok(if is_interrupted { Outcome::Interrupted(libc::SIGINT) } else { Outcome::Exited(code) })
            }
            Some(code) => Ok(Outcome::Exited(code)),
            None => {
                let reason = reason.as_deref().unwrap_or("no keep-alive was confirmed in time");
                Err(Failure::new(
                    Exit::LockLost,
                    format!("lost the lock {} and ended the command: {reason}", self.name),
                ))
            }
        }
    }

    async fn release(&self, session: &Session) {
        if let Err(failure) = sessions::end(self.remote, &session.id).await
            && failure.exit != Exit::NotFound
        {
            let (ttl, cause) = (session.ttl, failure.text);
            notices::post(&format!("cannot end the lock's session, which expires within {ttl:?}: {cause}"));
        }
    }
}

/// Returns true if the server is configured to allow only shorter long polls.
fn is_wait_too_long(failure: &Failure) -> bool {
    failure.exit == Exit::Usage && failure.text.contains("api.maximum_wait_ms")
}

fn host_and_pid() -> OsString {
    format!("{}:{}", system::host_name(), std::process::id()).into()
}
