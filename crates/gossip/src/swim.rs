//! The adapter for `foca`, the SWIM membership library: timers, randomness and packet encoding.

use crate::identity::Identity;
use crate::settings::Settings;
use crate::wire::{MAX_SWIM_BYTES, Rejected};
use bytes::{Buf, BufMut, Bytes};
use foca::{Config, Foca, Header, Member, Message, NoCustomBroadcast, Notification, Timer};
use scatter_core::codec::DecodeError;
use scatter_core::network::RoundTrips;
use scatter_core::rng::Rng;
use scatter_core::time::Instant;
use scatter_core::types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

/// Adapts the core's seeded random number generator to the trait that `foca` requires.
struct FocaRng(Rng);

impl rand_core::TryRng for FocaRng {
    type Error = !;

    fn try_next_u32(&mut self) -> Result<u32, !> {
        Ok((self.0.next() >> 32) as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, !> {
        Ok(self.0.next())
    }

    fn try_fill_bytes(&mut self, out: &mut [u8]) -> Result<(), !> {
        for chunk in out.chunks_mut(8) {
            chunk.copy_from_slice(&self.0.next().to_le_bytes()[..chunk.len()]);
        }
        Ok(())
    }
}

/// The wire encoding of SWIM packets.
pub(crate) struct Codec;

impl foca::Codec<Identity> for Codec {
    type Error = DecodeError;

    fn encode_header(&mut self, header: &Header<Identity>, mut out: impl BufMut) -> Result<(), DecodeError> {
        header.src.put(&mut out)?;
        header.dst.put(&mut out)?;
        if out.remaining_mut() < 4 {
            return Err(DecodeError::Short("header buffer"));
        }
        out.put_u16_le(header.src_incarnation);
        let (tag, number, third) = match &header.message {
            Message::Ping(number) => (1, Some(*number), None),
            Message::Ack(number) => (2, Some(*number), None),
            Message::PingReq { target, probe_number } => (3, Some(*probe_number), Some(target)),
            Message::IndirectPing { origin, probe_number } => (4, Some(*probe_number), Some(origin)),
            Message::IndirectAck { target, probe_number } => (5, Some(*probe_number), Some(target)),
            Message::ForwardedAck { origin, probe_number } => (6, Some(*probe_number), Some(origin)),
            Message::Announce => (7, None, None),
            Message::Feed => (8, None, None),
            Message::Gossip => (9, None, None),
            Message::Broadcast => (10, None, None),
            Message::TurnUndead => (11, None, None),
        };
        out.put_u8(tag);
        if let Some(number) = number {
            out.put_u8(number);
        }
        third.map_or(Ok(()), |third| third.put(&mut out))
    }

    fn decode_header(&mut self, mut from: impl Buf) -> Result<Header<Identity>, DecodeError> {
        let (src, dst) = (Identity::take(&mut from)?, Identity::take(&mut from)?);
        let src_incarnation = take(&mut from, 2, Buf::get_u16_le)?;
        let tag = take(&mut from, 1, Buf::get_u8)?;
        let probe_number = if (1..=6).contains(&tag) { take(&mut from, 1, Buf::get_u8)? } else { 0 };
        let message = match tag {
            1 => Message::Ping(probe_number),
            2 => Message::Ack(probe_number),
            3 => Message::PingReq { target: Identity::take(&mut from)?, probe_number },
            4 => Message::IndirectPing { origin: Identity::take(&mut from)?, probe_number },
            5 => Message::IndirectAck { target: Identity::take(&mut from)?, probe_number },
            6 => Message::ForwardedAck { origin: Identity::take(&mut from)?, probe_number },
            7 => Message::Announce,
            8 => Message::Feed,
            9 => Message::Gossip,
            10 => Message::Broadcast,
            11 => Message::TurnUndead,
            tag => return Err(DecodeError::Tag { what: "membership message", tag: u64::from(tag) }),
        };
        Ok(Header { src, src_incarnation, dst, message })
    }

    fn encode_member(&mut self, member: &Member<Identity>, mut out: impl BufMut) -> Result<(), DecodeError> {
        member.id().put(&mut out)?;
        if out.remaining_mut() < 3 {
            return Err(DecodeError::Short("member buffer"));
        }
        out.put_u16_le(member.incarnation());
        out.put_u8(match member.state() {
            foca::State::Alive => 1,
            foca::State::Suspect => 2,
            foca::State::Down => 3,
        });
        Ok(())
    }

    fn decode_member(&mut self, mut from: impl Buf) -> Result<Member<Identity>, DecodeError> {
        let identity = Identity::take(&mut from)?;
        let incarnation = take(&mut from, 2, Buf::get_u16_le)?;
        let state = match take(&mut from, 1, Buf::get_u8)? {
            1 => foca::State::Alive,
            2 => foca::State::Suspect,
            3 => foca::State::Down,
            tag => return Err(DecodeError::Tag { what: "state of a member", tag: u64::from(tag) }),
        };
        Ok(Member::new(identity, incarnation, state))
    }
}

fn take<B: Buf, T>(from: &mut B, length: usize, get: impl FnOnce(&mut B) -> T) -> Result<T, DecodeError> {
    if from.remaining() < length { Err(DecodeError::Short("membership packet")) } else { Ok(get(from)) }
}

/// The parts of a SWIM packet that the engine checks before passing the packet to `foca`.
pub(crate) struct PacketPreview {
    /// The sender named in the header.
    pub(crate) src: Identity,
    /// The piggybacked membership updates.
    pub(crate) members: Vec<Member<Identity>>,
    /// The length of the header. A packet truncated to this length is valid and carries no updates.
    pub(crate) header_bytes: usize,
}

/// Decodes a SWIM packet without applying it.
pub(crate) fn preview(packet: &[u8]) -> Result<PacketPreview, DecodeError> {
    use foca::Codec as _;
    let mut rest = packet;
    let header = Codec.decode_header(&mut rest)?;
    let header_bytes = packet.len() - rest.len();
    let mut members = Vec::new();
    if !rest.is_empty() {
        let count = take(&mut rest, 2, Buf::get_u16)?;
        for _ in 0..count {
            members.push(Codec.decode_member(&mut rest)?);
        }
    }
    if !rest.is_empty() {
        return Err(DecodeError::Trailing(rest.len()));
    }
    Ok(PacketPreview { src: header.src, members, header_bytes })
}

/// Collects the outputs of `foca`.
#[derive(Default)]
struct Sink {
    sends: Vec<(Identity, Bytes)>,
    timers: Vec<(Duration, Timer<Identity>)>,
    touched: Touched,
    dead: bool,
}

/// The members whose state may have changed.
#[derive(Default)]
pub(crate) struct Touched {
    /// True if any member may have changed.
    pub(crate) all: bool,
    /// The individual members that may have changed.
    pub(crate) nodes: BTreeSet<NodeId>,
}

impl Touched {
    pub(crate) fn is_empty(&self) -> bool {
        !self.all && self.nodes.is_empty()
    }

    pub(crate) fn has(&self, node: NodeId) -> bool {
        self.all || self.nodes.contains(&node)
    }
}

impl foca::Runtime<Identity> for Sink {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        match notification {
            Notification::MemberUp(id) | Notification::MemberDown(id) | Notification::Rename(_, id) => {
                self.touched.nodes.insert(id.node);
            }
            Notification::Defunct => self.dead = true,
            Notification::Active | Notification::Idle | Notification::Rejoin(_) => {}
        }
    }

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        self.sends.push((to, Bytes::copy_from_slice(data)));
    }

    fn submit_after(&mut self, timer: Timer<Identity>, after: Duration) {
        self.timers.push((after, timer));
    }
}

/// The membership protocol with its timers.
pub(crate) struct Swim {
    foca: Foca<Identity, Codec, FocaRng, NoCustomBroadcast>,
    sink: Sink,
    timers: BTreeMap<(Instant, u64), Timer<Identity>>,
    next_timer: u64,
    settings: Settings,
    /// The round trips that the probe and suspicion timeouts follow.
    pub(crate) round_trips: RoundTrips,
    /// The cluster size for which `foca` is currently configured.
    scaled_for: usize,
    /// The identity and SWIM incarnation of each suspect, and the time when the suspicion was first seen.
    suspected: Vec<(Identity, u16, Instant)>,
}

fn config(settings: &Settings, nodes: usize) -> Config {
    let count = |count: usize| NonZeroUsize::new(count).unwrap_or(NonZeroUsize::MIN);
    Config {
        probe_period: settings.probe_period,
        probe_rtt: settings.probe_timeout,
        num_indirect_probes: count(settings.indirect_probes),
        max_transmissions: NonZeroU8::new(settings.transmissions(nodes)).unwrap_or(NonZeroU8::MIN),
        suspect_to_down_after: settings.suspicion(nodes),
        // The engine removes down members itself, when they expire or the node table is full.
        remove_down_after: None,
        max_packet_size: count(MAX_SWIM_BYTES),
        notify_down_members: true,
        // Disable the three periodic tasks of `foca`. The engine runs its own anti-entropy exchanges, reconnection
        // attempts and gossip rounds instead.
        periodic_announce: None,
        periodic_announce_to_down_members: None,
        periodic_gossip: None,
    }
}

impl Swim {
    pub(crate) fn new(identity: Identity, settings: &Settings, seed: u64) -> Self {
        let foca = Foca::new(identity, config(settings, 1), FocaRng(Rng::new(seed)), Codec);
        let settings = settings.clone();
        Self {
            foca,
            sink: Sink::default(),
            timers: BTreeMap::new(),
            next_timer: 0,
            settings,
            round_trips: RoundTrips::default(),
            scaled_for: 1,
            suspected: Vec::new(),
        }
    }

    /// Returns all known peers, including down peers.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Member<Identity>> {
        let own = self.foca.identity().node;
        self.foca.iter_membership_state().filter(move |member| member.id().node != own)
    }

    /// Returns the number of peers that are not down.
    pub(crate) fn active(&self) -> usize {
        self.foca.num_members()
    }

    /// True if membership updates are waiting to be gossiped.
    pub(crate) fn has_updates(&self) -> bool {
        self.foca.updates_backlog() > 0
    }

    /// Handles an incoming SWIM packet.
    pub(crate) fn handle(&mut self, now: Instant, packet: &[u8]) -> Result<(), Rejected> {
        let result = self.foca.handle_data(packet, &mut self.sink);
        self.arm(now);
        result.map_err(|error| Rejected::Membership(error.to_string()))
    }

    /// Applies membership updates that arrived outside SWIM packets. `foca` does not rebroadcast these updates.
    pub(crate) fn apply(&mut self, now: Instant, members: Vec<Member<Identity>>) {
        // This fails only if an identity cannot be encoded, and a decoded identity can always be encoded.
        let _ = self.foca.apply_many(members.into_iter(), false, &mut self.sink);
        self.arm(now);
    }

    /// Fires the timers that are due.
    pub(crate) fn run(&mut self, now: Instant) {
        while let Some(entry) = self.timers.first_entry()
            && entry.key().0 <= now
        {
            let timer = entry.remove();
            if self.is_stale_suspicion(&timer) {
                continue;
            }
            // After a failed probe, `foca` marks the member as suspect without reporting it, so all members must be
            // rechecked.
            self.sink.touched.all |= matches!(timer, Timer::ProbeRandomMember(_));
            // Errors only indicate stale timers, from which `foca` recovers by itself.
            let _ = self.foca.handle_timer(timer, &mut self.sink);
            self.arm(now);
        }
    }

    /// True if `timer` is the timeout of a suspicion that has already ended. Such a timer must be dropped. If it fired,
    /// `foca` would still tell the member that it was declared down, and the member would rejoin needlessly.
    fn is_stale_suspicion(&self, timer: &Timer<Identity>) -> bool {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return false };
        let suspected = |member: &Member<Identity>| {
            member.incarnation() == *incarnation && member.state() == foca::State::Suspect && member.id() == member_id
        };
        !self.foca.iter_membership_state().any(suspected)
    }

    /// Returns the suspects to notify directly, each with its SWIM incarnation.
    ///
    /// The result includes every member for which this node runs a suspicion timer. It also includes members that have
    /// been suspect for more than twice the suspicion timeout. A suspicion lasts that long when the peer that ran its
    /// timer has failed or started a new generation. Probe acks alone would never clear such a suspicion, so the
    /// suspect must be told to refute it.
    pub(crate) fn suspects(&mut self, now: Instant) -> Vec<(Identity, u16)> {
        let mut suspects: Vec<(Identity, u16)> = Vec::new();
        for timer in self.timers.values() {
            if let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer
                && !self.is_stale_suspicion(timer)
                && suspects.iter().all(|(known, _)| known != member_id)
            {
                suspects.push((member_id.clone(), *incarnation));
            }
        }
        self.note_suspected(now);
        let timeout = self.settings.suspicion(self.scaled_for) * 2;
        for (identity, incarnation, since) in &self.suspected {
            if now.since(*since) > timeout && suspects.iter().all(|(known, _)| known != identity) {
                suspects.push((identity.clone(), *incarnation));
            }
        }
        suspects
    }

    /// Records when each current suspicion was first seen.
    fn note_suspected(&mut self, now: Instant) {
        let before = std::mem::take(&mut self.suspected);
        let suspected = self.members().filter(|member| member.state() == foca::State::Suspect);
        let noted = suspected.map(|member| {
            let same =
                before.iter().find(|(id, incarnation, _)| id == member.id() && *incarnation == member.incarnation());
            (member.id().clone(), member.incarnation(), same.map_or(now, |(_, _, since)| *since))
        });
        let noted = noted.collect();
        self.suspected = noted;
    }

    /// Refutes a suspicion of this node.
    pub(crate) fn refute(&mut self, now: Instant, identity: Identity, incarnation: u16) {
        // The result is ignored because a decoded identity can always be encoded.
        let suspicion = std::iter::once(Member::new(identity, incarnation, foca::State::Suspect));
        let _ = self.foca.apply_many(suspicion, false, &mut self.sink);
        self.arm(now);
    }

    /// Delays all timers after a process pause, so that peers are not suspected for acks missed during the pause.
    pub(crate) fn postpone(&mut self, by: Duration) {
        let timers = std::mem::take(&mut self.timers);
        self.timers = timers.into_iter().map(|((at, number), timer)| ((at.after(by), number), timer)).collect();
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.timers.keys().next().map(|(at, _)| *at)
    }

    /// Announces this node to a peer.
    pub(crate) fn announce(&mut self, now: Instant, to: Identity) {
        // This fails only if the address cannot be encoded, and such an address is unreachable anyway.
        let _ = self.foca.announce(to, &mut self.sink);
        self.arm(now);
    }

    /// Sends the pending membership updates to a few peers.
    pub(crate) fn gossip(&mut self, now: Instant) {
        let _ = self.foca.gossip(&mut self.sink);
        self.arm(now);
    }

    /// Switches to a new generation of this node.
    pub(crate) fn change_identity(&mut self, now: Instant, identity: Identity) {
        // This fails only if the identity is unchanged.
        let _ = self.foca.change_identity(identity, &mut self.sink);
        self.arm(now);
    }

    /// Announces that this node is leaving the cluster.
    pub(crate) fn leave(&mut self, now: Instant) {
        let _ = self.foca.leave_cluster(&mut self.sink);
        self.arm(now);
    }

    /// Forgets a member that is down.
    pub(crate) fn forget(&mut self, identity: Identity) {
        let _ = self.foca.handle_timer(Timer::RemoveDown(identity), &mut self.sink);
    }

    /// Removes this node's earlier identities (generations) from the member list of `foca`. A node gets a new identity
    /// when it restarts, changes its address or rejoins.
    pub(crate) fn forget_old_generations(&mut self) {
        let own = self.foca.identity().node;
        let former: Vec<_> = self.foca.iter_membership_state().filter(|member| member.id().node == own).collect();
        for identity in former.into_iter().map(|member| member.id().clone()).collect::<Vec<_>>() {
            self.forget(identity);
        }
    }

    /// Scales two settings with the cluster size: the number of times that each update is gossiped, and the suspicion
    /// timeout.
    pub(crate) fn scale(&mut self) {
        let nodes = self.foca.num_members() + 1;
        if nodes != self.scaled_for {
            self.scaled_for = nodes;
            // `set_config` fails only if the new configuration changes the probe timing, which never happens here.
            let _ = self.foca.set_config(config(&self.settings, nodes));
        }
    }

    /// Takes the outgoing packets.
    pub(crate) fn take_sends(&mut self) -> Vec<(Identity, Bytes)> {
        std::mem::take(&mut self.sink.sends)
    }

    /// Marks the state of `nodes` as possibly changed.
    pub(crate) fn touch(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.sink.touched.nodes.extend(nodes);
    }

    /// Takes the set of members whose state may have changed since the last call.
    pub(crate) fn take_touched(&mut self) -> Touched {
        std::mem::take(&mut self.sink.touched)
    }

    /// True if this node has learned since the last call that peers declared it down.
    pub(crate) fn take_dead(&mut self) -> bool {
        std::mem::take(&mut self.sink.dead)
    }

    /// Schedules the timers that `foca` requested, each extended by the distance of the node that it waits for.
    fn arm(&mut self, now: Instant) {
        let probe_timeout = self.sink.timers.iter().find_map(|(after, timer)| match timer {
            Timer::SendIndirectProbe { probed_id, .. } => Some(self.round_trips.timeout(probed_id.node, *after)),
            _ => None,
        });
        for (after, timer) in self.sink.timers.drain(..) {
            let after = match &timer {
                Timer::SendIndirectProbe { probed_id: id, .. } | Timer::ChangeSuspectToDown { member_id: id, .. } => {
                    self.round_trips.timeout(id.node, after)
                }
                // The next probe ends this one, which needs time for its indirect probes too.
                Timer::ProbeRandomMember(_) => after.max(2 * probe_timeout.unwrap_or_default()),
                _ => after,
            };
            self.next_timer += 1;
            self.timers.insert((now.after(after), self.next_timer), timer);
        }
    }
}

/// Builds a `foca` member that is either alive or down.
pub(crate) fn member_of(identity: Identity, incarnation: u16, down: bool) -> Member<Identity> {
    Member::new(identity, incarnation, if down { foca::State::Down } else { foca::State::Alive })
}

#[cfg(test)]
mod tests {
    use super::*;
    use foca::Codec as _;
    use proptest::prelude::*;

    fn named(node: u64) -> Identity {
        Identity { node: NodeId(node), boot: 1, bump: 0, address: format!("n{node}:1").into() }
    }

    #[test]
    fn notifies_suspect_of_orphaned_suspicion() {
        let settings = Settings::default();
        let mut swim = Swim::new(named(1), &settings, 7);
        let suspicion = Member::new(named(2), 0, foca::State::Suspect);
        swim.apply(Instant(1), vec![member_of(named(3), 0, false), suspicion]);
        assert_eq!(swim.suspects(Instant(1)), []);
        let early = Instant(1).after(settings.suspicion(1));
        assert_eq!(swim.suspects(early), []);
        let late = early.after(settings.suspicion(1) * 2);
        assert_eq!(swim.suspects(late), [(named(2), 0)]);
        swim.apply(late, vec![member_of(named(2), 1, false)]);
        assert_eq!(swim.suspects(late), []);
    }

    #[test]
    fn only_a_distant_peer_gets_more_time_before_it_is_down() {
        let (probe_period, probe_timeout) = (Duration::from_millis(300), Duration::from_millis(100));
        let settings = Settings { probe_period, probe_timeout, suspect_for: probe_period, ..Settings::default() };
        let down_after_ms = |distant: u64| {
            let mut swim = Swim::new(named(1), &settings, 7);
            let trip = |node| (NodeId(node), Duration::from_millis(if node == distant { 300 } else { 1 }));
            swim.round_trips = RoundTrips::new([2, 3].map(trip), Duration::ZERO);
            swim.apply(Instant(0), vec![member_of(named(2), 0, false)]);
            (0..10_000).find(|millis| {
                swim.run(Instant(0).after(Duration::from_millis(*millis)));
                swim.active() == 0
            })
        };
        // The first probe starts after one period. The probe and the suspicion follow.
        assert_eq!(down_after_ms(3), Some(300 + 300 + 300));
        assert_eq!(down_after_ms(2), Some(300 + 1_400 + 900));
    }

    fn identity() -> impl Strategy<Value = Identity> {
        (any::<u64>(), any::<u64>(), any::<u32>(), "[a-z.:0-9]{0,40}").prop_map(|(node, boot, bump, address)| {
            Identity { node: NodeId(node), boot, bump, address: address.into() }
        })
    }

    fn message() -> impl Strategy<Value = Message<Identity>> {
        (0..11, any::<u8>(), identity()).prop_map(|(tag, probe_number, other)| match tag {
            0 => Message::Ping(probe_number),
            1 => Message::Ack(probe_number),
            2 => Message::PingReq { target: other, probe_number },
            3 => Message::IndirectPing { origin: other, probe_number },
            4 => Message::IndirectAck { target: other, probe_number },
            5 => Message::ForwardedAck { origin: other, probe_number },
            6 => Message::Announce,
            7 => Message::Feed,
            8 => Message::Gossip,
            9 => Message::Broadcast,
            _ => Message::TurnUndead,
        })
    }

    proptest! {
        #[test]
        fn encoding_round_trips(
            src in identity(),
            dst in identity(),
            src_incarnation in any::<u16>(),
            message in message(),
            member in (identity(), any::<u16>(), any::<bool>()),
        ) {
            let header = Header { src, src_incarnation, dst, message };
            let mut bytes = Vec::new();
            Codec.encode_header(&header, &mut bytes).unwrap();
            prop_assert_eq!(Codec.decode_header(&bytes[..]).unwrap(), header);
            let member = member_of(member.0, member.1, member.2);
            let mut bytes = Vec::new();
            Codec.encode_member(&member, &mut bytes).unwrap();
            prop_assert_eq!(Codec.decode_member(&bytes[..]).unwrap(), member);
            for end in 0..bytes.len() {
                prop_assert!(Codec.decode_member(&bytes[..end]).is_err());
            }
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = preview(&bytes);
        }
    }
}
