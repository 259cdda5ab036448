//! Errors and their HTTP statuses.

use crate::name::Name;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use scatter_client::txn::TxnError;
use scatter_client::watch::WatchFailure;
use scatter_client::{ReadError, ScanError};

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}")]
    Invalid(String),
    #[error("there is no user {0}")]
    NoSuchUser(Name),
    #[error("too many live timelines are open")]
    Busy,
    #[error("Scatter has a key or value that Chirp did not write: {0}")]
    Corrupt(String),
    #[error(transparent)]
    Scan(#[from] ScanError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Txn(#[from] TxnError),
    #[error(transparent)]
    Watch(#[from] WatchFailure),
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let status = match self {
            Self::Invalid(_) | Self::Scan(_) => StatusCode::BAD_REQUEST,
            Self::NoSuchUser(_) => StatusCode::NOT_FOUND,
            Self::Corrupt(_) => StatusCode::INTERNAL_SERVER_ERROR,
            // This is the only error after which a write may have been applied.
            Self::Txn(TxnError::Unknown { .. }) => StatusCode::GATEWAY_TIMEOUT,
            Self::Busy | Self::Read(_) | Self::Txn(_) | Self::Watch(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        (status, format!("{self}\n")).into_response()
    }
}
