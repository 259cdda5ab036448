//! `scatterctl put`, `get` and `delete`.

use crate::arguments::{Delete, Get, Put};
use crate::duration::time_to_live;
use crate::error::{Exit, Failure};
use crate::output::Output;
use crate::remote::{Remote, key_path};
use crate::response::{HttpResponse, header, version};
use crate::server::Effect;
use crate::trace::{Timings, Tracer};
use percent_encoding::percent_decode_str;
use reqwest::Method;
use reqwest::header::{ETAG, HeaderName, IF_MATCH, IF_NONE_MATCH, LAST_MODIFIED};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::io::{IsTerminal as _, Read as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::Path;
use std::time::Duration;

/// The maximum size of a value read from a file or standard input. The server enforces a smaller maximum, and its error
/// names the setting for that maximum.
const MAX_VALUE_BYTES: u64 = 64 << 20;

/// Parses `--on-end` into the value of the query parameter.
pub(crate) fn on_end(text: &str) -> Result<String, String> {
    match text {
        "delete" | "keep" => Ok(text.to_owned()),
        _ => time_to_live(text).map(milliseconds).map_err(|why| format!("neither delete, keep nor a time ({why})")),
    }
}

pub(crate) async fn put(remote: &Remote, output: &Output, put: Put) -> Result<(), Failure> {
    let key = put.key.clone();
    let mut request = remote.put(key_path(&key)?, put.meta.as_deref().map(OsStr::as_bytes));
    if let Some(ttl) = put.ttl {
        request = request.query(&[("ttl", milliseconds(ttl))]);
    }
    if let Some(session) = put.session.as_deref().or(put.retain_session.then_some("retain")) {
        request = request.query(&[("session", session)]);
    }
    if let Some(on_end) = &put.on_end {
        request = request.query(&[("on_end", on_end)]);
    }
    if let Some(version) = put.if_version {
        request = request.header(IF_MATCH, format!("\"{version}\""));
    }
    if put.create {
        request = request.header(IF_NONE_MATCH, "*");
    }
    if let Some(idempotency) = &put.idempotency_key {
        request = request.header("Idempotency-Key", quoted(idempotency));
    }
    let mut tracer = Tracer::new(put.trace);
    let value = tokio::task::spawn_blocking(move || value_of(put))
        .await
        .map_err(|error| Failure::new(Exit::Error, error.to_string()))??;
    let answer = remote.send(tracer.start(request.body(value)), Effect::Write).await;
    let answer = answer.inspect_err(|_| tracer.failed())?;
    let created = answer.status == reqwest::StatusCode::CREATED;
    let version = version(&answer.headers);
    let mut document = json!({ "key": shown(&key), "version": version, "created": created });
    let timings = tracer.finish(&answer.headers);
    if let Some(timings) = &timings {
        document["trace"] = timings.document();
    }
    let version = version.map_or_else(|| "-".to_owned(), |version| version.to_string());
    output.done(&document, &format!("{} version {version}", if created { "created" } else { "replaced" }))?;
    print_timings(timings, output);
    Ok(())
}

/// Prints the latency breakdown to standard error, unless the JSON output already contains it.
fn print_timings(timings: Option<Timings>, output: &Output) {
    if let Some(timings) = timings.filter(|_| !output.is_json()) {
        crate::output::print_stderr(timings.text().trim_end());
    }
}

fn value_of(put: Put) -> Result<Vec<u8>, Failure> {
    if let Some(value) = put.value {
        return Ok(value.into_vec());
    }
    let mut value = Vec::new();
    match put.file.as_deref() {
        Some(path) if path != Path::new("-") => {
            let wrong = |error| Failure::new(Exit::Error, format!("cannot read {}: {error}", path.display()));
            let file = std::fs::File::open(path).map_err(wrong)?;
            file.take(MAX_VALUE_BYTES + 1).read_to_end(&mut value).map_err(wrong)?;
        }
        _ => {
            if std::io::stdin().is_terminal() {
                crate::output::print_stderr("reading the value from the terminal; end with Ctrl-D");
            }
            let wrong = |error| Failure::new(Exit::Error, format!("cannot read standard input: {error}"));
            let input = std::io::stdin().lock();
            input.take(MAX_VALUE_BYTES + 1).read_to_end(&mut value).map_err(wrong)?;
        }
    }
    if value.len() as u64 > MAX_VALUE_BYTES {
        return Err(Failure::new(Exit::Error, format!("the value exceeds {MAX_VALUE_BYTES} bytes")));
    }
    Ok(value)
}

pub(crate) async fn get(remote: &Remote, output: &Output, get: Get) -> Result<(), Failure> {
    let request = remote.data(Method::GET, &get.key)?.query(&get.freshness.query());
    let mut tracer = Tracer::new(get.trace);
    let answer = remote.send(tracer.start(request), Effect::Read).await;
    let HttpResponse { headers, body: value, .. } = answer.inspect_err(|_| tracer.failed())?;
    let timings = tracer.finish(&headers);
    if !output.is_json() {
        output.value(&value)?;
        print_timings(timings, output);
        return Ok(());
    }
    let mut document = json!({
        "key": shown(&get.key),
        "version": version(&headers),
        "etag": header(&headers, &ETAG),
        "modified": header(&headers, &LAST_MODIFIED),
        "bytes": value.len(),
    });
    set_bytes(&mut document, "value", &value);
    let attribute = |name| header(&headers, &HeaderName::from_static(name));
    if let Some(created) = attribute("scatter-created") {
        document["created"] = created.parse::<u64>().ok().into();
    }
    if let Some(session) = attribute("scatter-session") {
        document["session"] = session.into();
    }
    if let Some(meta) = attribute("scatter-meta") {
        set_bytes(&mut document, "meta", &Vec::from_iter(percent_decode_str(meta)));
    }
    if let Some(timings) = timings {
        document["trace"] = timings.document();
    }
    output.json(&document)
}

/// Sets the field `name`, or `name_hex` if the bytes are not UTF-8.
pub(crate) fn set_bytes(document: &mut Value, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => document[name] = text.into(),
        Err(_) => {
            document[format!("{name}_hex")] = bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>().into()
        }
    }
}

pub(crate) async fn delete(remote: &Remote, output: &Output, delete: Delete) -> Result<(), Failure> {
    if let Some(prefix) = &delete.prefix {
        return crate::keys::delete_all(remote, output, prefix, delete.yes).await;
    }
    let key = delete.key.unwrap_or_default();
    let mut request = remote.data(Method::DELETE, &key)?;
    if let Some(version) = delete.if_version {
        request = request.header(IF_MATCH, format!("\"{version}\""));
    }
    if let Some(idempotency) = &delete.idempotency_key {
        request = request.header("Idempotency-Key", quoted(idempotency));
    }
    remote.send(request, Effect::Write).await?;
    output.done(&json!({ "key": shown(&key), "deleted": true }), "deleted")
}

pub(crate) fn milliseconds(span: Duration) -> String {
    format!("{}ms", span.as_millis())
}

/// Returns a header's value in quotes, as bytes, because a header that is built from a string must be ASCII.
pub(crate) fn quoted(text: &str) -> Vec<u8> {
    format!("\"{text}\"").into_bytes()
}

fn shown(key: &OsStr) -> String {
    key.to_string_lossy().into_owned()
}
