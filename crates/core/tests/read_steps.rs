//! Tests of the steps that a read takes outside the event loop.

use scatter_core::group::read_gate::ReadGate;
use scatter_core::group::txn::LockedKeys;
use scatter_core::serving::{ReadBasis, ReadContext, ReadRejection, ReplicaRead};
use scatter_core::time::Instant;

#[derive(Default)]
struct View {
    gate: ReadGate,
    locked: LockedKeys,
    is_current: bool,
}

impl ReadContext for View {
    fn gate(&self) -> &ReadGate {
        &self.gate
    }

    fn locked_keys(&self) -> &LockedKeys {
        &self.locked
    }

    fn is_current(&self) -> bool {
        self.is_current
    }

    fn now(&self) -> Instant {
        Instant(0)
    }
}

/// The gate is open again after a range has moved, so only the view shows that the reader has an old tablet map.
#[test]
fn outdated_view_is_rejected_at_an_open_gate() {
    for (is_current, rejection) in [(true, None), (false, Some(ReadRejection::NotPermitted))] {
        let view = View { is_current, ..View::default() };
        let read = ReplicaRead::begin(ReadBasis::Confirmed, &view.gate).unwrap();
        assert_eq!(read.prepare(&view, None).err(), rejection);
    }
}
