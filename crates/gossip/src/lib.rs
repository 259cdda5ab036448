//! Gossip: SWIM failure detection, and dissemination of node metadata and group descriptors.
//!
//! Gossip provides only *hints*, which may be stale, incomplete or wrong. Any action based on a hint is validated by
//! the affected group against its own log.
//!
//! The crate does no I/O and has no clock or threads. The caller gives [`Gossip`] the time, a random seed and incoming
//! datagrams. The engine returns outgoing datagrams, events and its next deadline. The simulator and real nodes run the
//! same code.
//!
//! ```text
//!   peer handshake ───▶ meet        ┌────────┐ ──▶ outgoing: (node, address, bytes)
//!   datagram ─────────▶ handle ───▶ │ Gossip │ ──▶ events: up, suspect, down, forgotten, profile
//!   current time ─────▶ tick ─────▶ └────────┘ ──▶ nodes, descriptors, descriptors_changed_since
//!   local state ──────▶ set_profile, set_load, learn_descriptors
//! ```
//!
//! # Dissemination
//!
//! | data | mechanism | delay | idle cost |
//! | --- | --- | --- | --- |
//! | liveness | SWIM with suspicion (the `foca` library) | a few probe periods | one probe and ack per period |
//! | changed [`Profile`]s and descriptors | rumours: each node forwards a change O(log n) times | about a second | none |
//! | missed profiles and descriptors | anti-entropy exchanges with a random peer | O(log n) periods | two digests per period |
//! | [`Load`]s | piggybacked on other datagrams, freshest first | grows with the cluster size | constant |
//!
//! **Rumours.** The rumour queue holds only keys. The value is read at send time, so a newer version automatically
//! replaces an older version. The queue can be bounded, because exchanges deliver any update that is dropped.
//!
//! The custom broadcasts of `foca` are not used, for three reasons. The library owns the broadcast handler, so the
//! tables would need a lock. Every packet sorts the whole backlog. A lost broadcast is never repaired.
//!
//! **Exchanges.** The node table and the group table are sets of (key, version) pairs. Two nodes compare digests of key
//! ranges, subdivide the ranges that differ, and send each other the missing entries. A new node receives the full
//! tables, a few datagrams at a time.
//!
//! **Loads** are not part of exchanges. Loads change constantly, so comparing them would cost as much as sending them.
//!
//! # Generations and failure detection
//!
//! An [`Identity`] names one *generation* of a node. A later generation immediately replaces an earlier generation,
//! whatever its state. A node starts a new generation when it restarts, changes its address, or learns that it was
//! declared down. The down state is final for a generation, so a delayed rumour cannot revive a failed node.
//!
//! A down node stays in the node table for [`Settings::forget_after`]. Exchanges carry the node's downtime, so nodes
//! that start later know when it failed. Exchanges include the node for only half of the retention time, so that peers
//! do not keep re-adding it to each other's tables. Addresses are kept longer and are retried periodically, which
//! reconnects the two sides of a network partition of any duration.
//!
//! The rumour of a suspicion may not reach the suspect, which alone can refute it. The suspecting node therefore also
//! notifies the suspect directly, once per probe period. A node that is declared down repeatedly, for example because
//! another process uses its ID, rejoins with exponential backoff.
//!
//! After a process pause, the engine postpones its SWIM timers. Acks that were missed during the pause are no evidence
//! that a peer has failed.
//!
//! # Limits
//!
//! Datagrams, replies, tables and queues are all bounded. A full node table evicts the node that has been down longest.
//! If no node is down, it rejects new entries, as a full group table always does.

mod contacts;
mod delay_probes;
mod exchange;
mod gossip;
mod groups;
mod hint;
mod identity;
mod node_hints;
mod nodes;
mod receive;
mod rumors;
mod send;
mod settings;
mod swim;
mod wire;

pub use gossip::{Counters, Gossip, MAX_EVENTS, Outgoing, StartError};
pub use hint::{Announced, Flags, Load, MAX_ZONE_BYTES, MAX_ZONES, Profile, VersionedProfile, ZoneRoundTrip};
pub use identity::{Identity, MAX_ADDRESS_BYTES};
pub use nodes::{Event, Node, State};
pub use settings::{MIN_DATAGRAM_BYTES, Settings, SettingsError};
pub use wire::{FORMAT_VERSION, MAX_DATAGRAM_BYTES, Rejected};
