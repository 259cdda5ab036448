//! The members and key range of a group, as its clients and neighbours see them.

use crate::codec::{Decode, DecodeError, Encode};
use crate::ring::KeyRange;
use crate::types::{Ballot, ConfigurationVersion, GroupId, Incarnation, NodeId, RangeVersion, ReplicaName};
use crate::{codec_enum, codec_struct};
use bytes::{Bytes, BytesMut};

/// The maximum number of members in a group, including learners.
pub const MAX_MEMBERS: usize = 64;

/// Whether a member votes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// A member that counts toward quorums.
    Voter,
    /// A member that receives the log but does not count toward quorums.
    Learner,
}

codec_enum!(Role { 0 => Voter, 1 => Learner });

/// One replica in a group's configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// The hosting node.
    pub node: NodeId,
    /// The version of the configuration that added the member.
    pub incarnation: Incarnation,
    /// Whether the member is a voter or a learner.
    pub role: Role,
    /// The node's peer address. It is only a hint, because nodes are identified by ID.
    pub address: String,
}

codec_struct!(Member { node, incarnation, role, address });

/// A group's membership, and the body of a `Configuration` log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Configuration {
    /// The version, which increases by one with each membership change.
    pub version: ConfigurationVersion,
    /// The members, sorted by node ID, at most one per node.
    pub members: Vec<Member>,
}

impl Configuration {
    /// Returns the member on `node`, if any.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }

    /// Returns true if this incarnation of the replica is a voter.
    #[must_use]
    pub fn is_voter(&self, name: ReplicaName) -> bool {
        self.member(name.node)
            .is_some_and(|member| member.incarnation == name.incarnation && member.role == Role::Voter)
    }

    /// Returns true if this incarnation of the replica is a voter or a learner.
    #[must_use]
    pub fn has(&self, name: ReplicaName) -> bool {
        self.member(name.node).is_some_and(|member| member.incarnation == name.incarnation)
    }

    /// Returns the voters.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.role == Role::Voter)
    }

    /// Returns the number of voters that form a majority.
    #[must_use]
    pub fn majority(&self) -> usize {
        majority_of(self.voters().count())
    }
}

codec_struct!(ConfigurationBody { version, members });

/// The fields of a decoded configuration before validation.
struct ConfigurationBody {
    version: ConfigurationVersion,
    members: Vec<Member>,
}

impl Encode for Configuration {
    fn encode(&self, out: &mut BytesMut) {
        self.version.encode(out);
        self.members.encode(out);
    }
}

impl Decode for Configuration {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let ConfigurationBody { version, members } = Decode::decode(from)?;
        let sorted = members.windows(2).all(|pair| pair[0].node < pair[1].node);
        let configuration = Self { version, members };
        if !sorted || configuration.members.len() > MAX_MEMBERS || configuration.voters().next().is_none() {
            return Err(DecodeError::Invalid("a configuration is unsorted, too large or has no voter"));
        }
        Ok(configuration)
    }
}

/// The last known state of a ring neighbour.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Link {
    /// The neighbour.
    pub group: GroupId,
    /// The neighbour's range version.
    pub range_version: RangeVersion,
    /// The neighbour's configuration version.
    pub configuration_version: ConfigurationVersion,
    /// The neighbour's key range.
    pub range: KeyRange,
    /// The neighbour's members.
    pub members: Vec<Member>,
}

codec_struct!(Link { group, range_version, configuration_version, range, members });

impl Link {
    /// Builds a link from a group's configuration and range.
    pub fn of(group: GroupId, configuration: &Configuration, range_version: RangeVersion, range: &KeyRange) -> Self {
        let Configuration { version, members } = configuration;
        let (range, members) = (range.clone(), members.clone());
        Self { group, range_version, configuration_version: *version, range, members }
    }

    /// Converts the link to a descriptor without a leader.
    #[must_use]
    pub fn descriptor(&self) -> Descriptor {
        Descriptor {
            group: self.group,
            configuration: Configuration { version: self.configuration_version, members: self.members.clone() },
            range_version: self.range_version,
            range: self.range.clone(),
            leader: None,
            ballot: Ballot::ZERO,
        }
    }
}

/// A routing hint about a group's range, members and leader. It may be stale; the replicated state is authoritative.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Descriptor {
    /// The group.
    pub group: GroupId,
    /// The members, with the configuration version.
    pub configuration: Configuration,
    /// The version of `range`.
    pub range_version: RangeVersion,
    /// The key range that the group owns.
    pub range: KeyRange,
    /// The leader, if the sender knows it.
    pub leader: Option<NodeId>,
    /// The ballot for which `leader` was reported. A descriptor with a higher ballot has more recent information about
    /// the leader.
    pub ballot: Ballot,
}

codec_struct!(Descriptor { group, configuration, range_version, range, leader, ballot });

impl Descriptor {
    /// Converts the descriptor to a link, which omits the leader.
    #[must_use]
    pub fn link(&self) -> Link {
        Link::of(self.group, &self.configuration, self.range_version, &self.range)
    }
}

/// Returns the size of a majority of `voters`.
#[must_use]
pub const fn majority_of(voters: usize) -> usize {
    voters / 2 + 1
}
