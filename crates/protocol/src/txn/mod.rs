//! Strictly serializable transactions over any keys, without a central service or a clock.
//!
//! A transaction's keys are sorted by ring position and cut into [`Part`]s, each owned by one group. One key is the
//! *anchor*: the last one, unless an earlier part is contended. The anchor's group decides the transaction.
//!
//! ```text
//! coordinator (client)        other groups                     anchor's group
//!   | Prepare(part) ----------> | locks the keys with intents    |
//!   | <------------------- vote |                                |
//!   | Commit(its part, votes) ---------------------------------> | chooses the branch, writes its own keys,
//!   | <------------------------------------------------- verdict | stores a commit record
//!   |                           | <------------ Resolve(decision)|
//!   |                           | applies and removes intents    | Forget: removes the commit record
//! ```
//!
//! A transaction with one part needs only the `Commit`. If a coordinator disappears, a leader that holds its intents
//! sends `Abort` to the anchor's group. `docs/internals/transactions.md` gives the reasons and the proofs.
//!
//! | role | type | runs in |
//! | --- | --- | --- |
//! | sends the requests of one transaction | [`Coordinator`] | the client library |
//! | applies [`TxnCommand`]s | `group/txn/` | every replica |
//! | makes requests wait for locked keys | `serving::LockQueues` | the leader |
//! | delivers decisions and aborts abandoned transactions | `serving::Resolver` | the leader |

mod contention;
mod coordinator;
mod messages;
mod part;
mod release;
mod results;
mod routes;
mod span;
mod transaction;
mod vote;

pub use contention::Contention;
pub use coordinator::Coordinator;
pub use messages::{
    Call, Commit, Decision, INTENT_TIMEOUT, MAX_INTENT_TIMEOUT, MAX_LOCK_WAIT, Prepare, ReadPart, ReadPurpose,
    TxnCommand, TxnId, TxnOutcome, TxnRequest, Verdict,
};
pub use part::{KeySteps, Part, Step, StepKind};
pub use release::MAX_RELEASE_BYTES;
pub use results::{Delivery, TxnFailure, TxnResult};
pub use routes::{RESPONSIVE_FOR, Routes};
pub use span::{Contents, MAX_RANGE_BYTES, MAX_RANGE_GROUPS, MAX_RANGE_KEYS, MAX_RANGES, Seen, Span};
pub use transaction::{
    Action, Branch, InvalidTransaction, MAX_ADDS, MAX_STEPS, MAX_TRANSACTION_BYTES, Test, Transaction,
};
pub use vote::{BranchVote, KeyRow, MAX_INLINE_BYTES, OpError, OpErrorKind, OpResult, Vote};
