//! Writes `tracing` events to standard error. Logging never blocks, and write errors never stop the program.

mod lines;
mod panics;
mod settings;

pub use settings::{Level, LogFormat, LogSettings};

use crate::trace;
use lines::{Entry, FLUSH_TIMEOUT, LOG};
use scatter_auth::{Audit, escape_controls};
use std::io::{self, IsTerminal as _, Write};
use tracing::level_filters::{LevelFilter, STATIC_MAX_LEVEL};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

/// Installs the global subscriber and the panic hook. Later calls have no effect.
pub fn start(settings: &LogSettings) {
    let filter = cap_levels(&settings.level.0, STATIC_MAX_LEVEL);
    let filter = EnvFilter::try_new(filter).unwrap_or_else(|_| EnvFilter::new("info"));
    let format = settings.format;
    let writer = EventWriter { format, has_colour: io::stderr().is_terminal(), is_audit: false };
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer).log_internal_errors(false);
    let started = match format {
        LogFormat::Text => lines.with_ansi(writer.has_colour).try_init(),
        LogFormat::Json => lines.json().flatten_event(true).try_init(),
    };
    // Initialization fails if a test or an earlier call has already installed a subscriber.
    if started.is_ok() {
        panics::install_hook(format);
        Audit::watch_log(|| LOG.backlog());
    }
}

/// Replaces each level in `filter` that is more verbose than `finest` with `finest`. Without this, `EnvFilter` would
/// warn on standard error about levels that are compiled out.
fn cap_levels(filter: &str, finest: LevelFilter) -> String {
    let part = |part: &str| {
        let (target, level) = part.rsplit_once('=').map_or((None, part), |(target, level)| (Some(target), level));
        match (level.parse::<LevelFilter>(), target) {
            (Ok(level), Some(target)) if level > finest => format!("{target}={finest}"),
            (Ok(level), None) if level > finest => finest.to_string(),
            (Ok(_) | Err(_), _) => part.to_owned(),
        }
    };
    filter.split(',').map(part).collect::<Vec<_>>().join(",")
}

/// Writes a raw line to standard error, for errors that occur before logging is configured.
pub(crate) fn write_raw(text: &str) {
    LOG.push(Entry { bytes: format!("{text}\n").into_bytes(), is_audit: false });
}

/// Waits briefly for queued lines to be written. Call this before the process exits.
pub(crate) fn flush() {
    LOG.flush(FLUSH_TIMEOUT);
}

/// Returns the number of log lines that could not be written.
pub(crate) fn dropped() -> u64 {
    LOG.dropped()
}

/// Returns the number of audit lines that could not be written to the log.
pub(crate) fn dropped_audit_lines() -> u64 {
    LOG.dropped_audit()
}

/// The subscriber's writer. Each `write` call receives one complete event.
#[derive(Clone, Copy)]
struct EventWriter {
    format: LogFormat,
    has_colour: bool,
    is_audit: bool,
}

impl EventWriter {
    /// Escapes control characters and indents continuation lines, so that untrusted text in a message cannot pass as a
    /// separate log event.
    fn escaped(self, line: &[u8]) -> Vec<u8> {
        let keep: &[char] = if self.has_colour { &['\n', '\x1b'] } else { &['\n'] };
        let text = escape_controls(&String::from_utf8_lossy(line), keep);
        (text.trim_end_matches('\n').replace('\n', "\n  ") + "\n").into_bytes()
    }
}

impl MakeWriter<'_> for EventWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        *self
    }

    fn make_writer_for(&self, event: &tracing::Metadata<'_>) -> Self {
        Self { is_audit: event.target() == Audit::TARGET, ..*self }
    }
}

impl Write for EventWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // Add the request ID to an audit line as a JSON field, because the line ends with a JSON object even in the
        // text format.
        let format = if self.is_audit { LogFormat::Json } else { self.format };
        let escaped = self.escaped(line);
        let bytes = trace::with_id(|id| with_request_id(&escaped, format, id)).unwrap_or(escaped);
        LOG.push(Entry { bytes, is_audit: self.is_audit });
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns `line` with a `request_id` field appended, unless the line already has one.
fn with_request_id(line: &[u8], format: LogFormat, id: &str) -> Vec<u8> {
    const NAME: &[u8] = b"request_id";
    let end: &[u8] = match format {
        LogFormat::Text => b"\n",
        LogFormat::Json => b"}\n",
    };
    let has_one = line.windows(NAME.len()).any(|part| part == NAME);
    let Some(begin) = line.strip_suffix(end).filter(|_| !has_one) else { return line.to_vec() };
    let name = match format {
        LogFormat::Text => format!(" request_id={id}"),
        LogFormat::Json => format!(",\"request_id\":{}", serde_json::Value::from(id)),
    };
    [begin, name.as_bytes(), end].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_cannot_control_a_terminal_or_forge_a_line() {
        let writer = EventWriter { format: LogFormat::Text, has_colour: false, is_audit: false };
        let line = writer.escaped("path=/é\u{9b}\u{202e}\x1b\r\nINFO\n".as_bytes());
        assert_eq!(line, "path=/é\\u009b\\u202e\\u001b\\u000d\n  INFO\n".as_bytes());
    }

    #[test]
    fn level_is_checked_when_read() {
        for text in ["info", "WARN", "off", "info,scatter_core=debug", "scatter_core::paxos=trace"] {
            assert!(Level::try_from(text.to_owned()).is_ok(), "{text}");
        }
        for text in ["", "loud", "info,", "scatter=loud", "info;debug", "scatter="] {
            let error = Level::try_from(text.to_owned()).expect_err(text);
            assert!(error.contains("off, error, warn"), "{error}");
        }
    }

    #[test]
    fn request_id_is_appended_once() {
        let tagged =
            |line: &str, format| String::from_utf8(with_request_id(line.as_bytes(), format, "a\"b")).expect("text");
        assert_eq!(tagged("one x=1\n", LogFormat::Text), "one x=1 request_id=a\"b\n");
        assert_eq!(tagged("{\"x\":1}\n", LogFormat::Json), "{\"x\":1,\"request_id\":\"a\\\"b\"}\n");
        for line in ["{\"request_id\":\"c\"}\n", "{\"x\""] {
            assert_eq!(tagged(line, LogFormat::Json), line);
        }
    }

    #[test]
    fn filter_is_capped_at_the_compiled_level() {
        let filter = "trace,scatter_core=TRACE,scatter_node=info,warn";
        assert_eq!(cap_levels(filter, LevelFilter::DEBUG), "debug,scatter_core=debug,scatter_node=info,warn");
        assert_eq!(cap_levels(filter, LevelFilter::TRACE), filter);
    }
}
