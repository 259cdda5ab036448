//! The names of the limits that refuse requests.

macro_rules! limiters {
    ($(#[doc = $doc:literal] $variant:ident = $name:literal,)*) => {
        /// A limit that can refuse a request. Error messages and `scatter_limited_total` name it.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum Limiter {
            $(#[doc = $doc] $variant,)*
        }

        impl Limiter {
            /// All limiters, in discriminant order.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the name in messages and metrics.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns the text that follows the message of a refusal.
            #[must_use]
            pub const fn suffix(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!(" [limiter: ", $name, "]"),)*
                }
            }
        }
    };
}

limiters! {
    /// The connections of an HTTP port.
    Connections = "connections",
    /// The rate at which new JWTs are verified.
    JwtChecks = "jwt_checks",
    /// A user's connections.
    UserConnections = "user_connections",
    /// A user's bytes per second.
    UserBandwidth = "user_bandwidth",
    /// A user's requests per second.
    UserRate = "user_rate",
    /// A user's share of the requests in flight.
    UserShare = "user_share",
    /// The memory for request bodies.
    BodyMemory = "body_memory",
    /// The memory for unsent replies.
    ReplyMemory = "reply_memory",
    /// The scan pages in progress.
    Scans = "scans",
    /// The long polls, and the bodies of waiting writes.
    LongPolls = "long_polls",
    /// The watchers, their ranges, and event streams.
    Watches = "watches",
    /// A client's requests in flight.
    InFlight = "in_flight",
    /// A client's window for the large writes of a group.
    WriteWindow = "write_window",
    /// A client's transactions, in total and for one key.
    TransactionSlots = "transaction_slots",
    /// A client's lanes.
    Lanes = "lanes",
    /// The memory for the values that unfinished transactions have read.
    TransactionReads = "transaction_reads",
    /// A client's memory and reply windows for snapshots.
    Snapshots = "snapshots",
    /// A client's queue of keep-alives.
    KeepAlives = "keep_alives",
    /// The open cuts, and the time for which they pause writes.
    Cuts = "cuts",
    /// The share of a busy client that may wait for locked keys.
    LockedKeys = "locked_keys",
    /// A client's throttle, which refuses requests on behalf of a node.
    Throttle = "throttle",
    /// The queue of a client's connection to a node.
    ConnectionQueue = "connection_queue",
    /// A node's fair queue.
    NodeAdmission = "node_admission",
    /// A node's fixed limits, such as the leader's queue.
    NodeQueues = "node_queues",
    /// A group's intents and commit records.
    TransactionRecords = "transaction_records",
    /// A group's idempotency records.
    IdempotencyKeys = "idempotency_keys",
    /// The sessions and bound keys of a user or a group.
    Sessions = "sessions",
}
