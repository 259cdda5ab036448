//! What Scatter's programs say to each other over TCP.
//!
//! A connection to a node's peer port opens the same way whoever connects:
//!
//! ```text
//! connecting side                                   answering side
//!   magic, versions it speaks    ------------------>
//!   frame: Hello                 ------------------>
//!                                <------------------   magic, versions it speaks
//!                                <------------------   frame: Answer (Welcome or Refused)
//! ```
//!
//! All of it may lie inside TLS, which changes no byte of it. Then both speak the highest version they share. After `Hello::Peer` the connecting node sends consensus messages, one
//! in each frame, and the other side is silent (it opens its own connections for what it has to say). After
//! `Hello::Client` every frame of the client holds a batch of [`ClientRequest`]s and every frame of the node a batch of
//! [`ClientReply`]s, in any order; ids pair them.
//!
//! The layout of everything after the handshake belongs to the wire version; it never changes within one. The handshake's
//! own frames only ever grow at the end, and a reader ignores what it does not know there.
//!
//! | version | has |
//! | --- | --- |
//! | 1, since f889bf5 | all that is not named below |
//! | 2, since d1cb03c | `ClientBody::Traced` and `ReplyBody::Timed`: requests that somebody follows ([`trace`]) |
//! | 3, since d1cb03c | `ClientBody::Scan`, `Wait` and `Leave`, and their replies |
//! | 4, since b409e51 | `ClientBody::MemberRead` and `MemberScan`; the hot and member variants of [`ReadSource`] |
//!
//! * [`frame`]: lengths, limits, buffers.
//! * [`hello`] and [`handshake`]: who is there.
//! * [`request`] and [`reply`]: the client protocol.
//! * [`trace`]: requests that somebody follows.
//! * [`dial`]: from an address to a connection, for all who connect.
//! * [`connection`] and [`pool`]: the client's end, shared by gateway, command line and nodes that forward.

pub mod connection;
pub mod dial;
pub mod frame;
pub mod handshake;
pub mod hello;
pub mod pool;
mod replies;
pub mod reply;
pub mod request;
pub mod socket;
pub mod trace;

pub use connection::{
    CallError, ConnectError, Connection, ConnectionMetrics, ConnectionOptions, LocalNode, LocalReply,
};
pub use dial::{Dialler, LOOK_UP_LIMIT, LookUp, Resolver};
pub use frame::{DEFAULT_FRAME_LIMIT, Frame, FrameBatch, FrameBuffer, FrameError, Versions};
pub use hello::{Answer, Channel, Hello, Identity, PeerHello, Refused, RefusedReason};
pub use pool::Pool;
pub use replies::{Replies, Unsent};
pub use reply::{
    ClientReply, Description, Epoch, FORBIDDEN, NodeInfo, NodeState, PendingInfo, ReadPath, ReadSource, Refusal,
    ReplicaInfo, ReplicaRole, ReplyBody,
};
pub use request::{AdminRequest, Boundary, ClientBody, ClientRequest, Consistency, MAX_BOUNDARY_BYTES, NewMember};
pub use scatter_core::ops::admin::Side;
pub use trace::{SpanContext, Timed, Times, Trace, TraceId, Traced};
