//! Collects one answer from each group of a span, although the cached routes may be outdated and ranges may move.

use super::{UsageError, pause};
use crate::client::Client;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use scatter_protocol::ring::{KeyRange, Position};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// The maximum number of groups that one request asks at once.
const MAX_PARALLEL_GROUPS: usize = 32;

impl Client {
    /// Calls `ask` with positions in `span`, until the ranges of the answers cover it without overlaps.
    pub(super) async fn ask_all<T, F: Future<Output = Result<(KeyRange, T), UsageError>>>(
        &self,
        span: &KeyRange,
        deadline: Instant,
        ask: impl Fn(Position) -> F,
    ) -> Result<Vec<T>, UsageError> {
        let (mut answers, mut restarts) = (Vec::new(), 0);
        loop {
            let mut wanted = match gaps(span, &mut answers) {
                Some(gaps) if gaps.is_empty() => return Ok(answers.into_iter().map(|(_, answer)| answer).collect()),
                Some(gaps) => gaps,
                None => {
                    answers.clear();
                    pause(&mut restarts, deadline).await?;
                    continue;
                }
            };
            if answers.is_empty() {
                wanted.extend(self.boundaries_within(span));
            }
            let (mut wanted, mut calls) = (wanted.into_iter(), FuturesUnordered::new());
            loop {
                while calls.len() < MAX_PARALLEL_GROUPS
                    && let Some(at) = wanted.next()
                {
                    calls.push(ask(at));
                }
                let Some(answer) = calls.next().await else { break };
                answers.push(answer?);
            }
        }
    }

    fn boundaries_within(&self, span: &KeyRange) -> Vec<Position> {
        let ring = self.ring();
        let later = &ring.routes()[ring.routes().partition_point(|route| route.range.start <= span.start)..];
        later.iter().map(|route| &route.range.start).take_while(|at| span.contains(at)).cloned().collect()
    }
}

/// Removes repeated answers, and returns the start of each part of `span` that has none. Returns `None` if two ranges
/// overlap, because a boundary has moved between their answers.
fn gaps<T>(span: &KeyRange, answers: &mut Vec<(KeyRange, T)>) -> Option<Vec<Position>> {
    answers.sort_by(|(a, _), (b, _)| a.start.cmp(&b.start));
    answers.dedup_by(|(a, _), (b, _)| a == b);
    let ranges: BTreeMap<&Position, &KeyRange> = answers.iter().map(|(range, _)| (&range.start, range)).collect();
    let mut neighbours = answers.iter().zip(answers.iter().cycle().skip(1));
    if answers.len() > 1 && neighbours.any(|((one, _), (next, _))| one.overlaps(next)) {
        return None;
    }
    let first = Some(&span.start).filter(|start| !ranges.values().any(|range| range.contains(start)));
    let ends = ranges.values().map(|range| &range.end).filter(|end| span.contains(end) && !ranges.contains_key(end));
    Some(first.into_iter().chain(ends).cloned().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range((start, end): (u8, u8)) -> KeyRange {
        KeyRange { start: Position(vec![start].into()), end: Position(vec![end].into()) }
    }

    #[test]
    fn answers_must_cover_the_span_once() {
        let check = |ranges: &[(u8, u8)]| {
            let mut answers: Vec<_> = ranges.iter().map(|ends| (range(*ends), ())).collect();
            let gaps = gaps(&range((2, 8)), &mut answers)?;
            Some((gaps.iter().map(|gap| gap.0[0]).collect::<Vec<_>>(), answers.len()))
        };
        assert_eq!(check(&[]), Some((vec![2], 0)));
        assert_eq!(check(&[(1, 3), (5, 6)]), Some((vec![3, 6], 2)));
        assert_eq!(check(&[(4, 4), (4, 4)]), Some((vec![], 1)));
        assert_eq!(check(&[(6, 4), (4, 6), (6, 4)]), Some((vec![], 2)), "one group has both ends of the span");
        assert_eq!(check(&[(1, 9), (5, 9)]), None);
        assert_eq!(check(&[(1, 5), (1, 9)]), None);
        assert_eq!(check(&[(3, 5), (5, 4)]), None);
    }
}
