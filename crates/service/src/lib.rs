//! The framework shared by all Scatter server programs: settings, logging, signals, metrics, tracing, error replies and
//! the HTTP server. [`SecurityContext`] holds the TLS and authentication state.
//!
//! A program's `main` calls [`process::run`] with a [`Program`] and a [`Settings`] type, and then serves an
//! [`http::Handler`]. [`http::CommonHandler`] handles the common routes (`/livez`, `/readyz`, `/metrics`, `/version`,
//! `/openapi.json`, `/v1/auth`) and optional [`http::Routes`]. The data API wraps `CommonHandler` in a faster handler
//! for key-value requests.

pub mod address;
pub mod check;
pub mod configuration;
pub mod http;
pub mod log;
pub mod metrics;
pub mod notify;
pub mod problem;
pub mod process;
mod program;
pub mod security;
mod shutdown;
pub mod trace;

pub use address::Address;
pub use configuration::{InvalidSetting, Settings, parse_cluster_id};
pub use log::LogSettings;
pub use problem::{Kind, Problem, WriteOutcome};
pub use process::Process;
pub use program::{Flag, Program, commit};
pub use security::{ModeSetting, SecurityContext, SecuritySettings};
pub use shutdown::Shutdown;
pub use trace::TraceSettings;

/// The settings every program has, with their defaults, as a commented TOML file.
pub const COMMON_SAMPLE: &str = include_str!("../common.toml");
