//! The exit codes and the error type of all commands.

use crate::response::Problem;
use reqwest::StatusCode;

pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  other error
  2  invalid arguments
  3  the key, session, group or node does not exist
  4  a condition does not hold; nothing changed
  5  the outcome is unknown: the write or admin operation may have been applied, or may be later
  6  the cluster is unavailable; nothing changed, and a retry may succeed
  7  the operation conflicts with the group's state or the key's value; nothing changed
  8  authentication or authorization failed; nothing changed
  9  the lock was lost, and the command that ran under it was ended
 10  a prefix has reached its storage quota; the refused write changed nothing";

/// The exit code of a failed command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Exit {
    /// An error that no other code covers.
    Error = 1,
    /// The arguments are invalid. `clap` uses the same code.
    Usage = 2,
    /// The key, session, group or node does not exist.
    NotFound = 3,
    /// A condition does not hold; nothing changed.
    ConditionFailed = 4,
    /// The write or admin operation may have been applied, or may be applied later.
    Unknown = 5,
    /// The cluster could not serve the request in time. Nothing changed, and a retry may succeed.
    Unavailable = 6,
    /// The operation conflicts with the group's state or the key's value; nothing changed.
    Conflict = 7,
    /// Authentication or authorization failed; nothing changed.
    Denied = 8,
    /// The lock was lost, and the command that ran under it was ended.
    LockLost = 9,
    /// A prefix has reached its storage quota; the refused write changed nothing.
    OverQuota = 10,
}

/// The exit code and error message of a failed command.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) text: String,
    /// The status of the response that caused the failure, which may come from a proxy.
    pub(crate) status: Option<StatusCode>,
    /// The body of that response, if it comes from Scatter.
    pub(crate) problem: Option<Problem>,
}

impl Failure {
    pub(crate) fn new(exit: Exit, text: impl Into<String>) -> Self {
        Self { exit, text: text.into(), status: None, problem: None }
    }

    /// Returns true if the same request may succeed later.
    pub(crate) fn is_temporary(&self) -> bool {
        match (&self.problem, self.status) {
            _ if self.exit == Exit::OverQuota => false,
            (Some(problem), _) if problem.retryable => true,
            (_, Some(status)) => status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS,
            (_, None) => matches!(self.exit, Exit::Unavailable | Exit::Unknown),
        }
    }

    /// Returns true for a 413 from Scatter itself, rather than from a proxy.
    pub(crate) fn is_too_large(&self) -> bool {
        self.status == Some(StatusCode::PAYLOAD_TOO_LARGE) && self.problem.is_some()
    }

    /// For a failed transaction: returns true if the gateway or a node is too old for transactions.
    pub(crate) fn lacks_transactions(&self) -> bool {
        matches!(self.status, Some(StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED))
            || self.problem.as_ref().is_some_and(Problem::is_upgrade_incomplete)
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::new(Exit::Error, error.to_string())
    }
}

impl From<scatter_tls::FileError> for Failure {
    fn from(error: scatter_tls::FileError) -> Self {
        Self::new(Exit::Usage, error.to_string())
    }
}
