//! `scatterctl sessions`, and the session requests that `scatterctl lock` shares.

mod keep_alive;
mod listing;

pub(crate) use keep_alive::Session;
pub(crate) use listing::{List, Pages, Summary};
pub(crate) use scatter_wire::platform::uptime;

use crate::data::milliseconds;
use crate::duration::duration;
use crate::error::{Exit, Failure};
use crate::escape;
use crate::output::{Output, cell, print_stderr};
use crate::remote::{Remote, SESSIONS_PATH};
use crate::response;
use crate::server::Effect;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use std::ffi::{OsStr, OsString};
use std::ops::RangeInclusive;
use std::time::Duration;

const TTL_RANGE: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(24 * 3600);
const ID_DIGITS: usize = 32;
const COLUMNS: [&str; 6] = ["id", "ttl", "remaining", "bindings", "user", "name"];
/// The number of columns in a table of the user's own sessions.
const OWN_COLUMNS: usize = 4;

#[derive(Subcommand, Debug)]
pub(crate) enum SessionsCommand {
    /// Lists your sessions, or those of other users; this is the default
    List(List),
    /// Creates a session and prints its ID
    Create {
        /// Time after the last keep-alive at which the session ends, from 2s to 24h
        #[arg(long, value_name = "TIME", value_parser = session_ttl, default_value = "60s")]
        ttl: Duration,
    },
    /// Shows a session
    Show(Target),
    /// Keeps a session alive until Ctrl-C; exits with 3 if the session ends
    KeepAlive {
        #[command(flatten)]
        target: Target,
        /// Sends one keep-alive and exits
        #[arg(long)]
        once: bool,
    },
    /// Ends a session, or all sessions of a user, and deletes their keys
    End(End),
    /// Shows the session that holds a lock, and its user
    Holder {
        /// The lock, or another key that is bound to a session
        key: OsString,
    },
}

#[derive(Args, Debug)]
pub(crate) struct End {
    /// ID of the session
    #[arg(value_parser = session_id, required_unless_present = "user", conflicts_with_all = ["user", "unbound"])]
    id: Option<String>,
    /// Ends all sessions of this user, or of '(anonymous)'; needs a role with `sessions = true`
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// With --user, spares the sessions that have bound a key, such as the holders of locks
    #[arg(long)]
    unbound: bool,
    /// Skips the confirmation prompt of --user
    #[arg(short, long)]
    yes: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Target {
    /// ID of the session
    #[arg(value_parser = session_id)]
    id: String,
}

pub(crate) fn session_id(text: &str) -> Result<String, String> {
    let is_valid = text.len() == ID_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| text.to_ascii_lowercase()).ok_or_else(|| format!("expected {ID_DIGITS} hexadecimal digits"))
}

pub(crate) fn session_ttl(text: &str) -> Result<Duration, String> {
    let ttl = duration(text)?;
    TTL_RANGE.contains(&ttl).then_some(ttl).ok_or_else(|| "a session's time to live must be between 2s and 24h".into())
}

pub(crate) async fn sessions(
    remote: &Remote,
    output: &Output,
    list: List,
    command: Option<SessionsCommand>,
) -> Result<(), Failure> {
    let document = |session: &Session| json!({ "id": session.id, "ttl_ms": session.ttl.as_millis() });
    if command.is_some() && list != List::default() {
        return Err(Failure::new(Exit::Usage, "the options of a subcommand go after its name"));
    }
    match command.unwrap_or(SessionsCommand::List(list)) {
        SessionsCommand::List(options) => listing::list(remote, output, options).await,
        SessionsCommand::Create { ttl } => {
            let session = create(remote, ttl).await?;
            output.done(&document(&session), &session.id)
        }
        SessionsCommand::Show(Target { id }) => {
            let session = explained(remote, inspect(remote, &id).await).await?;
            let has_users = session["user"].is_string();
            let row = cells(&session, has_users);
            if output.is_json() { output.json(&session) } else { output.table(columns(has_users), &[row]) }
        }
        SessionsCommand::KeepAlive { target, once } => {
            let session = renew(remote, &target.id).await?;
            output.done(&document(&session), &format!("renewed for {:?}", session.ttl))?;
            if once {
                return Ok(());
            }
            print_stderr("keeping the session alive until Ctrl-C");
            Err(session.keep_alive(remote).await)
        }
        SessionsCommand::End(End { id: Some(id), .. }) => {
            explained(remote, end(remote, &id).await).await?;
            output.done(&json!({ "id": id, "ended": true }), "ended")
        }
        SessionsCommand::End(End { id: None, user, unbound, yes }) => {
            listing::end_all(remote, output, &user.unwrap_or_default(), unbound, yes).await
        }
        SessionsCommand::Holder { key } => holder(remote, output, &key).await,
    }
}

pub(crate) async fn create(remote: &Remote, ttl: Duration) -> Result<Session, Failure> {
    grant(remote, remote.data_request(Method::POST, SESSIONS_PATH).query(&[("ttl", milliseconds(ttl))])).await
}

async fn renew(remote: &Remote, id: &str) -> Result<Session, Failure> {
    grant(remote, request(remote, Method::PUT, id)).await
}

pub(crate) async fn end(remote: &Remote, id: &str) -> Result<(), Failure> {
    remote.send(request(remote, Method::DELETE, id), Effect::Write).await.map(drop)
}

/// Sends a request that starts a session's time to live.
async fn grant(remote: &Remote, request: RequestBuilder) -> Result<Session, Failure> {
    let sent = uptime();
    let parse = |reply: Value| {
        let ttl = reply["ttl_ms"].as_u64().map(Duration::from_millis).filter(|ttl| TTL_RANGE.contains(ttl))?;
        Some(Session::new(session_id(reply["id"].as_str()?).ok()?, ttl, sent))
    };
    // Some proxies reject a POST or PUT without a length.
    fetch(remote, request.header(reqwest::header::CONTENT_LENGTH, 0), Effect::Write, parse).await
}

async fn inspect(remote: &Remote, id: &str) -> Result<Value, Failure> {
    let parse = |session: Value| session["id"].is_string().then_some(session);
    fetch(remote, request(remote, Method::GET, id), Effect::Read, parse).await
}

/// Adds a hint to the error for a missing session, because the sessions of others look absent too.
async fn explained<T>(remote: &Remote, result: Result<T, Failure>) -> Result<T, Failure> {
    match result {
        Err(failure) if failure.exit == Exit::NotFound => {
            let is_blind = |user: Value| user["mode"] != "off" && user["sessions"] != true;
            if !remote.current_user().await.is_ok_and(is_blind) {
                return Err(failure);
            }
            let hint = "the sessions of other users look absent without a role with `sessions = true`";
            Err(Failure::new(failure.exit, format!("{}; {hint}", failure.text)))
        }
        result => result,
    }
}

/// Shows the session to which a key is bound, and its user.
async fn holder(remote: &Remote, output: &Output, key: &OsStr) -> Result<(), Failure> {
    let response = remote.send(remote.data(Method::GET, key)?, Effect::Read).await?;
    let id = response.headers.get("scatter-session").and_then(|id| session_id(id.to_str().ok()?).ok());
    let id = id.ok_or_else(|| Failure::new(Exit::NotFound, "the key exists, but is bound to no session"))?;
    let session = inspect(remote, &id).await.map_err(|failure| match failure.exit {
        Exit::NotFound | Exit::Denied => {
            Failure::new(failure.exit, format!("the holder is session {id}: {}", failure.text))
        }
        _ => failure,
    });
    let mut session = explained(remote, session).await?;
    session["fencing_token"] = response::version(&response.headers).into();
    if output.is_json() {
        return output.json(&session);
    }
    let has_users = session.get("user").is_some();
    let row = [cells(&session, has_users), vec![cell(&session["fencing_token"])]].concat();
    output.table(&[columns(has_users), &["fencing token"]].concat(), &[row])
}

fn columns(has_users: bool) -> &'static [&'static str] {
    if has_users { &COLUMNS } else { &COLUMNS[..OWN_COLUMNS] }
}

fn cells(session: &Value, has_users: bool) -> Vec<String> {
    let seconds = |name: &str| match session[name].as_u64().unwrap_or_default() {
        _ if has_users && session["permanent"] == true => "-".to_owned(),
        ms => format!("{}s", ms.div_ceil(1_000)),
    };
    let user = session["user"].as_str().map_or_else(|| listing::ANONYMOUS.to_owned(), escape::inline);
    let own = [cell(&session["id"]), seconds("ttl_ms"), seconds("remaining_ms"), cell(&session["bindings"])];
    own.into_iter().chain([user, cell(&session["name"])]).take(columns(has_users).len()).collect()
}

fn request(remote: &Remote, method: Method, id: &str) -> RequestBuilder {
    remote.data_request(method, &format!("{SESSIONS_PATH}/{id}"))
}

/// Sends a request and parses its JSON response. A response that `parse` rejects is not from Scatter.
async fn fetch<T>(
    remote: &Remote,
    request: RequestBuilder,
    effect: Effect,
    parse: impl FnOnce(Value) -> Option<T>,
) -> Result<T, Failure> {
    let response = remote.send(request, effect).await?;
    let parsed = serde_json::from_slice(&response.body).ok().and_then(parse);
    parsed.ok_or_else(|| remote.foreign(response.status, &response.headers, effect))
}
