//! Node identities, and the order of a node's generations.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use scatter_core::codec::{Decode, DecodeError, Encode};
use scatter_core::types::NodeId;
use std::sync::Arc;

/// The maximum length of an address, in bytes.
pub const MAX_ADDRESS_BYTES: usize = 255;

/// The gossip identity of one generation of a node. A new generation begins when the node restarts, changes its address
/// or rejoins after being declared down. A later generation always replaces an earlier generation in the node table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The node ID.
    pub node: NodeId,
    /// The boot counter, which is stored in the data directory and incremented at every start.
    pub boot: u64,
    /// A counter that orders identities with the same boot counter. Incremented when the node rejoins after being
    /// declared down, or changes its address.
    pub bump: u32,
    /// The node's peer address, at most [`MAX_ADDRESS_BYTES`] long.
    pub address: Arc<str>,
}

impl Identity {
    /// Returns the first generation of a boot.
    #[must_use]
    pub fn new(node: NodeId, boot: u64, address: &str) -> Self {
        Self { node, boot, bump: 0, address: address.into() }
    }

    /// Returns a placeholder for a node whose generation is unknown. The placeholder is older than any real generation.
    #[must_use]
    pub(crate) fn placeholder(node: NodeId, address: Arc<str>) -> Self {
        Self { node, boot: 0, bump: 0, address }
    }

    /// True if `self` is a later generation than `other`.
    #[must_use]
    pub fn is_later(&self, other: &Self) -> bool {
        // The address only breaks ties, which makes the order total.
        (self.boot, self.bump, &self.address) > (other.boot, other.bump, &other.address)
    }

    /// Returns the next generation of the same boot, or `None` on overflow.
    #[must_use]
    pub(crate) fn bumped(&self) -> Option<Self> {
        Some(Self { bump: self.bump.checked_add(1)?, ..self.clone() })
    }

    /// Returns the encoded length in bytes.
    fn length(&self) -> usize {
        8 + 8 + 4 + 1 + self.address.len()
    }

    /// Encodes the identity. Fails if `out` is too small.
    pub(crate) fn put(&self, out: &mut impl BufMut) -> Result<(), DecodeError> {
        let length = u8::try_from(self.address.len()).map_err(|_| DecodeError::Invalid("an address is too long"))?;
        if out.remaining_mut() < self.length() {
            return Err(DecodeError::Short("identity buffer"));
        }
        out.put_u64_le(self.node.0);
        out.put_u64_le(self.boot);
        out.put_u32_le(self.bump);
        out.put_u8(length);
        out.put_slice(self.address.as_bytes());
        Ok(())
    }

    /// Decodes an identity.
    pub(crate) fn take(from: &mut impl Buf) -> Result<Self, DecodeError> {
        if from.remaining() < 8 + 8 + 4 + 1 {
            return Err(DecodeError::Short("identity"));
        }
        let (node, boot, bump) = (NodeId(from.get_u64_le()), from.get_u64_le(), from.get_u32_le());
        let length = usize::from(from.get_u8());
        if from.remaining() < length {
            return Err(DecodeError::Short("address"));
        }
        let address = String::from_utf8(from.copy_to_bytes(length).into());
        let address = address.map_err(|_| DecodeError::Invalid("an address is not UTF-8"))?;
        Ok(Self { node, boot, bump, address: address.into() })
    }
}

impl foca::Identity for Identity {
    type Addr = NodeId;

    fn renew(&self) -> Option<Self> {
        // Do not let `foca` renew the identity. The gossip engine does that itself, after a backoff. Without backoff, a
        // node that is declared down repeatedly (because another process uses its ID, for example) would rejoin in a
        // tight loop.
        None
    }

    fn addr(&self) -> NodeId {
        self.node
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.is_later(adversary)
    }
}

impl Encode for Identity {
    fn encode(&self, out: &mut BytesMut) {
        out.reserve(self.length());
        self.put(out).expect("the address length was validated");
    }
}

impl Decode for Identity {
    fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        Self::take(from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use foca::Identity as _;

    #[test]
    fn later_generation_wins() {
        let first = Identity::new(NodeId(1), 4, "a:1");
        let renewed = first.bumped().expect("the bump does not overflow");
        let rebooted = Identity::new(NodeId(1), 5, "a:1");
        assert!(renewed.win_addr_conflict(&first) && !first.win_addr_conflict(&renewed));
        assert!(rebooted.win_addr_conflict(&renewed) && !renewed.win_addr_conflict(&rebooted));
        let elsewhere = Identity::new(NodeId(1), 4, "b:1");
        assert_ne!(first.win_addr_conflict(&elsewhere), elsewhere.win_addr_conflict(&first));
        assert!(!first.win_addr_conflict(&first.clone()));
        let last = Identity { bump: u32::MAX, ..first };
        assert_eq!(last.bumped(), None);
    }
}
