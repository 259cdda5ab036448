//! The kinds of server that `scatterctl` talks to, and the kinds of request.

/// The kind of server that a request is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Server {
    Gateway,
    Admin,
}

impl Server {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Gateway => "gateway",
            Self::Admin => "admin server",
        }
    }

    /// Returns the environment variable that holds the server's URL.
    pub(crate) const fn variable(self) -> &'static str {
        match self {
            Self::Gateway => "SCATTER_GATEWAY",
            Self::Admin => "SCATTER_ADMIN",
        }
    }

    /// Returns a hint on how to set the server's URL.
    pub(crate) fn hint(self) -> String {
        let flag = match self {
            Self::Gateway => "--gateway",
            Self::Admin => "--admin",
        };
        format!("set its URL with {flag} or ${}", self.variable())
    }
}

/// Whether a request changes state. Only a request that changes state can fail with an unknown outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    Read,
    Write,
}
