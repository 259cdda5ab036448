//! `scatterctl sessions`, and the session requests that `scatterctl lock` shares.

mod keep_alive;

pub(crate) use keep_alive::Session;
pub(crate) use scatter_wire::platform::uptime;

use crate::data::milliseconds;
use crate::duration::duration;
use crate::error::Failure;
use crate::escape;
use crate::output::{Output, ROWS_ALIGNED, cell, print_stderr, table};
use crate::remote::{Remote, SESSIONS_PATH};
use crate::server::Effect;
use clap::{Args, Subcommand};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use std::ops::RangeInclusive;
use std::time::Duration;

const TTL_RANGE: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(24 * 3600);
const ID_DIGITS: usize = 32;
const COLUMNS: [&str; 4] = ["id", "ttl", "remaining", "bindings"];

#[derive(Subcommand, Debug)]
pub(crate) enum SessionsCommand {
    /// Lists your sessions; this is the default
    List,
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
    /// Ends a session and deletes its keys
    End(Target),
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
    command: Option<SessionsCommand>,
) -> Result<(), Failure> {
    let document = |session: &Session| json!({ "id": session.id, "ttl_ms": session.ttl.as_millis() });
    match command.unwrap_or(SessionsCommand::List) {
        SessionsCommand::List => list(remote, output).await,
        SessionsCommand::Create { ttl } => {
            let session = create(remote, ttl).await?;
            output.done(&document(&session), &session.id)
        }
        SessionsCommand::Show(Target { id }) => {
            let parse = |session: Value| session["id"].is_string().then_some(session);
            let session = fetch(remote, request(remote, Method::GET, &id), Effect::Read, parse).await?;
            if output.is_json() { output.json(&session) } else { output.table(&COLUMNS, &[cells(&session)]) }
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
        SessionsCommand::End(Target { id }) => {
            end(remote, &id).await?;
            output.done(&json!({ "id": id, "ended": true }), "ended")
        }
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

async fn list(remote: &Remote, output: &Output) -> Result<(), Failure> {
    let (mut sessions, mut cursor, mut has_begun) = (Vec::new(), None::<String>, false);
    loop {
        let request = remote.data_request(Method::GET, SESSIONS_PATH).query(&[("cursor", cursor)]);
        let parse = |page: Value| {
            sessions.extend_from_slice(page["sessions"].as_array()?);
            Some(page["cursor"].as_str().map(str::to_owned))
        };
        cursor = fetch(remote, request, Effect::Read, parse).await?;
        if sessions.len() >= ROWS_ALIGNED || (cursor.is_none() && !sessions.is_empty()) {
            if !output.write_if_open(format_rows(output, &sessions, has_begun).as_bytes())? {
                return Ok(());
            }
            (sessions, has_begun) = (Vec::new(), true);
        }
        if cursor.is_none() {
            break;
        }
    }
    if output.is_json() {
        return if has_begun { output.line("\n  ]\n}") } else { output.json(&json!({ "sessions": [] })) };
    }
    if !has_begun {
        print_stderr("no sessions");
    }
    Ok(())
}

/// Formats the next part of a listing. The first part starts with the table's header or opens the JSON document.
fn format_rows(output: &Output, sessions: &[Value], has_begun: bool) -> String {
    if output.is_json() {
        let rows: Vec<_> = sessions.iter().map(|session| format!("\n{session:#}").replace('\n', "\n    ")).collect();
        return format!("{}{}", if has_begun { "," } else { "{\n  \"sessions\": [" }, escape::json(&rows.join(",")));
    }
    let table = table(&COLUMNS, &sessions.iter().map(cells).collect::<Vec<_>>());
    table.split_inclusive('\n').skip(has_begun.into()).collect()
}

fn cells(session: &Value) -> Vec<String> {
    let seconds = |name: &str| format!("{}s", session[name].as_u64().unwrap_or_default().div_ceil(1_000));
    vec![cell(&session["id"]), seconds("ttl_ms"), seconds("remaining_ms"), cell(&session["bindings"])]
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
