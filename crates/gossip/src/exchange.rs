//! Anti-entropy by range-based set reconciliation. The traffic of an *exchange* grows with the difference between two
//! nodes' tables, not with the size of the tables.
//!
//! Each table (one per [`Kind`]) is a set of (key, version) elements. Two nodes compare *spans* of keys. A node
//! describes a span either by a digest (an element count and a sum of hashes) or by listing the elements:
//!
//! - A matching digest needs no reply.
//! - The reply to a mismatched digest contains the digests of up to 16 smaller spans, or a list if the span is small.
//! - The reply to a list contains the items that the list's sender lacks, and requests the items that the receiver
//!   lacks.
//!
//! ```text
//! A                                                   B
//!   | digest of 40 nodes, digest of 900 groups -----> |   the node digests match
//!   | <---------------- digests of 16 spans of groups |
//!   | list of one span: 29 keys and versions -------> |   the other 15 digests match
//!   | <-------- one descriptor, a request for another |
//!   | the requested descriptor ---------------------> |
//! ```
//!
//! Exchanges are stateless. Each datagram carries everything needed to reply to it, and the number of remaining rounds.
//! Lost or duplicated datagrams are therefore harmless, and an exchange terminates even if the tables never match.

use scatter_core::{codec_enum, codec_struct};
use xxhash_rust::xxh3::xxh3_64;

/// The number of parts into which a mismatched span is split.
const PARTS: usize = 16;

/// The maximum number of elements in a span that is sent as a list.
pub(crate) const MAX_LISTED: usize = 32;

/// The maximum number of successive replies after the first datagram of an anti-entropy exchange. This is enough to
/// narrow a mismatch in a whole table down to single elements.
pub(crate) const MAX_ROUNDS: u8 = 10;

/// The table to which an element belongs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Kind {
    /// The node table. Of two entries for the same node, the one with the higher version is newer.
    Node,
    /// The group table. Each part of a descriptor has its own version, so an entry's version is a hash of those
    /// versions. Such hashes can be tested for equality, but do not show which entry is newer.
    Group,
}

codec_enum!(Kind { 1 => Node, 2 => Group });

/// The key and version of a table entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Element {
    pub(crate) key: u64,
    pub(crate) version: u128,
}

codec_struct!(Element { key, version });

/// An inclusive range of keys in one table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Span {
    pub(crate) kind: Kind,
    pub(crate) from: u64,
    pub(crate) to: u64,
}

codec_struct!(Span { kind, from, to });

impl Span {
    /// Returns the span that covers all keys.
    pub(crate) const fn whole(kind: Kind) -> Self {
        Self { kind, from: 0, to: u64::MAX }
    }
}

/// The number of elements in a span, and the sum of their hashes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Digest {
    pub(crate) count: u32,
    pub(crate) sum: u64,
}

codec_struct!(Digest { count, sum });

impl Digest {
    pub(crate) fn of(elements: &[Element]) -> Self {
        elements.iter().fold(Self::default(), |digest, element| {
            let mut bytes = [0; 24];
            bytes[..8].copy_from_slice(&element.key.to_le_bytes());
            bytes[8..].copy_from_slice(&element.version.to_le_bytes());
            Self { count: digest.count.saturating_add(1), sum: digest.sum.wrapping_add(xxh3_64(&bytes)) }
        })
    }
}

/// A digest or a list of the sender's table entries in a range of keys. The receiver compares it with its own entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Compare {
    /// A digest of the elements.
    Digest { span: Span, digest: Digest },
    /// All elements, in ascending key order.
    List { span: Span, elements: Vec<Element> },
}

codec_enum!(Compare { 1 => Digest { span, digest }, 2 => List { span, elements } });

impl Compare {
    pub(crate) fn span(&self) -> Span {
        match self {
            Self::Digest { span, .. } | Self::List { span, .. } => *span,
        }
    }
}

/// The reply to a [`Compare`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Answer {
    /// More detailed descriptions of the mismatched span.
    pub(crate) compares: Vec<Compare>,
    /// The keys of the items to send to the peer.
    pub(crate) push: Vec<u64>,
    /// The keys of the items to request from the peer.
    pub(crate) want: Vec<u64>,
}

/// Computes the reply to a peer's comparison request, `theirs`. `own` holds this node's elements in the span that the
/// request covers, in ascending key order.
pub(crate) fn answer(theirs: &Compare, own: &[Element]) -> Answer {
    match theirs {
        Compare::Digest { digest, .. } if *digest == Digest::of(own) => Answer::default(),
        Compare::Digest { span, digest } if digest.count == 0 => answer_list(*span, &[], own),
        Compare::Digest { span, .. } if own.len() <= MAX_LISTED => {
            Answer { compares: vec![Compare::List { span: *span, elements: own.to_vec() }], ..Answer::default() }
        }
        Compare::Digest { span, .. } => Answer { compares: split(*span, own), ..Answer::default() },
        Compare::List { span, elements } => answer_list(*span, elements, own),
    }
}

/// Splits a span into parts with about equal element counts, and returns the digest of each part.
fn split(span: Span, own: &[Element]) -> Vec<Compare> {
    let chunks: Vec<&[Element]> = own.chunks(own.len().div_ceil(PARTS).max(1)).collect();
    let starts = chunks.iter().map(|chunk| chunk[0].key);
    let ends = starts.clone().skip(1).map(|next| next - 1).chain([span.to]);
    // The first part also covers the keys before the first element.
    let starts = std::iter::once(span.from).chain(starts.skip(1));
    let spans = starts.zip(ends).map(|(from, to)| Span { from, to, ..span });
    spans.zip(&chunks).map(|(span, chunk)| Compare::Digest { span, digest: Digest::of(chunk) }).collect()
}

fn answer_list(span: Span, theirs: &[Element], own: &[Element]) -> Answer {
    let mut answer = Answer::default();
    let rising = theirs.windows(2).all(|pair| pair[0].key < pair[1].key);
    let inside = theirs.iter().all(|element| (span.from..=span.to).contains(&element.key));
    if !rising || !inside {
        return answer;
    }
    let find = |elements: &[Element], key| {
        elements.binary_search_by_key(&key, |element| element.key).ok().map(|index| elements[index].version)
    };
    let newer = |this: u128, other: Option<u128>| match (span.kind, other) {
        (_, None) => true,
        (Kind::Node, Some(other)) => this > other,
        (Kind::Group, Some(other)) => this != other,
    };
    answer.push = own.iter().filter(|own| newer(own.version, find(theirs, own.key))).map(|own| own.key).collect();
    answer.want =
        theirs.iter().filter(|theirs| newer(theirs.version, find(own, theirs.key))).map(|it| it.key).collect();
    answer
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    type Set = BTreeMap<u64, u128>;

    fn within(set: &Set, span: Span) -> Vec<Element> {
        set.range(span.from..=span.to).map(|(key, version)| Element { key: *key, version: *version }).collect()
    }

    /// Runs an exchange between two node tables to completion. Returns the number of rounds.
    fn reconcile(one: &mut Set, other: &mut Set) -> usize {
        let span = Span::whole(Kind::Node);
        let mut sent = vec![Compare::Digest { span, digest: Digest::of(&within(one, span)) }];
        let mut rounds = 0;
        let (mut sender, mut receiver) = (&mut *one, &mut *other);
        while !sent.is_empty() {
            rounds += 1;
            let mut next = Vec::new();
            for compare in sent {
                let answer = answer(&compare, &within(receiver, compare.span()));
                for key in answer.push {
                    sender.insert(key, receiver[&key]);
                }
                for key in answer.want {
                    receiver.insert(key, sender[&key]);
                }
                next.extend(answer.compares);
            }
            sent = next;
            std::mem::swap(&mut sender, &mut receiver);
        }
        rounds
    }

    #[test]
    fn empty_table_syncs_in_one_round() {
        let (mut one, mut other) = (Set::new(), (0..1000).map(|key| (key, 1)).collect());
        assert_eq!(reconcile(&mut one, &mut other), 1);
        assert_eq!(one.len(), 1000);
        assert_eq!(reconcile(&mut one, &mut other), 1, "equal sets need only one digest");
    }

    #[test]
    fn one_difference_among_many_is_found_in_a_few_rounds() {
        let mut one: Set = (0..20_000).map(|key| (key * 7919, 1)).collect();
        let mut other = one.clone();
        other.insert(7919 * 77, 2);
        one.insert(u64::MAX, 5);
        let rounds = reconcile(&mut one, &mut other);
        assert_eq!(one, other);
        assert!(rounds < usize::from(MAX_ROUNDS), "{rounds} rounds");
    }

    #[test]
    fn differing_group_versions_are_sent_both_ways() {
        let span = Span::whole(Kind::Group);
        let element = |version| vec![Element { key: 1, version }];
        let sent = Compare::List { span, elements: element(9) };
        let both = answer(&sent, &element(4));
        assert_eq!((both.push, both.want), (vec![1], vec![1]));
        assert_eq!(answer(&sent, &element(9)), Answer::default());
    }

    #[test]
    fn a_list_out_of_order_or_outside_its_span_is_ignored() {
        let span = Span { kind: Kind::Node, from: 5, to: 9 };
        let element = |key| Element { key, version: 1 };
        for elements in [vec![element(7), element(6)], vec![element(6), element(6)], vec![element(10)]] {
            assert_eq!(answer(&Compare::List { span, elements }, &[element(8)]), Answer::default());
        }
    }

    proptest! {
        #[test]
        fn any_two_sets_become_equal(
            one in prop::collection::btree_map(0_u64..600, 1_u128..4, 0..300),
            other in prop::collection::btree_map(0_u64..600, 1_u128..4, 0..300),
        ) {
            let newest = one.iter().chain(&other).fold(Set::new(), |mut newest, (key, version)| {
                let known = newest.entry(*key).or_default();
                *known = (*known).max(*version);
                newest
            });
            let (mut one, mut other) = (one, other);
            reconcile(&mut one, &mut other);
            prop_assert_eq!(&one, &newest);
            prop_assert_eq!(&other, &newest);
        }
    }
}
