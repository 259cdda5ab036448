//! The last words of a thread that panics.

use super::LogFormat;
use super::lines::{Entry, LOG};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::Write as _;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};

/// Sends the messages of panics the way of all lines, whatever is filtered. Written right here, they would hold up the
/// thread that panics, and with it the process that should end, for as long as nobody empties the pipe.
pub(super) fn log(format: LogFormat) {
    std::panic::set_hook(Box::new(move |panic| {
        let backtrace = Backtrace::capture();
        let thread = std::thread::current();
        let mut text = format!("thread '{}' {panic}", thread.name().unwrap_or("?"));
        if backtrace.status() == BacktraceStatus::Captured {
            // A string takes whatever is written to it.
            let _ = write!(text, "\n{backtrace}");
        }
        LOG.push(Entry { bytes: line(format, &text), is_audit: false });
        if cfg!(panic = "abort") {
            super::flush();
        }
    }));
}

fn line(format: LogFormat, text: &str) -> Vec<u8> {
    let mut time = String::new();
    // A time that cannot be told is no reason to say nothing.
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
