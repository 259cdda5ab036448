//! The exit codes and the error type of all commands.

pub(crate) const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  other error
  2  invalid arguments
  3  the key, group or node does not exist
  4  a condition does not hold; nothing changed
  5  the outcome is unknown: the write or admin operation may have been applied, or may be later
  6  the cluster is unavailable; nothing changed, and a retry may succeed
  7  the admin operation conflicts with the group's current state; nothing changed
  8  authentication or authorization failed; nothing changed";

/// The exit code of a failed command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Exit {
    /// An error that no other code covers.
    Error = 1,
    /// The arguments are invalid. `clap` uses the same code.
    Usage = 2,
    /// The key, group or node does not exist.
    NotFound = 3,
    /// A condition does not hold; nothing changed.
    ConditionFailed = 4,
    /// The write or admin operation may have been applied, or may be applied later.
    Unknown = 5,
    /// The cluster could not serve the request in time. Nothing changed, and a retry may succeed.
    Unavailable = 6,
    /// The admin operation conflicts with the group's current state; nothing changed.
    Conflict = 7,
    /// Authentication or authorization failed; nothing changed.
    Denied = 8,
}

/// The exit code and error message of a failed command.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) text: String,
}

impl Failure {
    pub(crate) fn new(exit: Exit, text: impl Into<String>) -> Self {
        Self { exit, text: text.into() }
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
