//! The panic hook, which writes panic messages to the log.

use super::lines::{Entry, FLUSH_TIMEOUT, LOG};
use super::settings::LogFormat;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::Write as _;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};

/// Installs a hook that sends panic messages to the log queue, regardless of the log level. A direct write could block
/// on a full pipe and keep the process from exiting.
pub(super) fn install_hook(format: LogFormat) {
    std::panic::set_hook(Box::new(move |panic| {
        let backtrace = Backtrace::capture();
        let thread = std::thread::current();
        let mut text = format!("thread '{}' {panic}", thread.name().unwrap_or("?"));
        if backtrace.status() == BacktraceStatus::Captured {
            // Writing to a string cannot fail.
            let _ = write!(text, "\n{backtrace}");
        }
        LOG.push(Entry { bytes: line(format, &text), is_audit: false });
        if cfg!(panic = "abort") {
            LOG.flush(FLUSH_TIMEOUT);
        }
    }));
}

fn line(format: LogFormat, text: &str) -> Vec<u8> {
    let mut time = String::new();
    // Log the panic even if the time cannot be formatted.
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    let line = match format {
        LogFormat::Text => format!("{time} ERROR panic: {text}\n"),
        LogFormat::Json => {
            let event = serde_json::json!({ "timestamp": time, "level": "ERROR", "message": text, "target": "panic" });
            format!("{event}\n")
        }
    };
    line.into_bytes()
}
