//! A connection's send queue, bounded by frame count and by size.

use scatter_wire::Frame;
use std::collections::VecDeque;
use std::io::IoSlice;

/// The maximum number of buffers in one vectored write.
const MAX_SLICES: usize = 64;

/// The limits of a send queue. An empty queue accepts a frame of any size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueLimits {
    /// The maximum number of frames.
    pub frames: usize,
    /// The maximum total size in bytes.
    pub bytes: usize,
}

/// The queued frames, oldest first.
#[derive(Debug)]
pub(super) struct FrameQueue {
    frames: VecDeque<Frame>,
    bytes: usize,
    /// True if the first frame is partly written. It must then be completed on the same connection.
    begun: bool,
    /// The number of frames at the front that must not be dropped, apart from a partly written one.
    pinned: usize,
    limits: QueueLimits,
}

impl FrameQueue {
    pub(super) fn new(limits: QueueLimits) -> Self {
        Self { frames: VecDeque::new(), bytes: 0, begun: false, pinned: 0, limits }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.frames.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn has_space(&self, length: usize) -> bool {
        self.frames.is_empty()
            || (self.frames.len() < self.limits.frames && self.bytes.saturating_add(length) <= self.limits.bytes)
    }

    /// Adds a frame. Returns false if the queue is full.
    #[must_use]
    pub(super) fn push(&mut self, frame: Frame) -> bool {
        let fits = self.has_space(frame.len());
        if fits {
            self.bytes += frame.len();
            self.frames.push_back(frame);
        }
        fits
    }

    /// Adds a frame, dropping the oldest frames to make space. A partly written frame is kept. Returns the number of
    /// dropped frames.
    pub(super) fn push_newest(&mut self, frame: Frame) -> usize {
        let mut dropped = 0;
        let kept = self.kept();
        while !self.has_space(frame.len()) {
            let Some(oldest) = self.frames.remove(kept) else { break };
            self.bytes -= oldest.len();
            dropped += 1;
        }
        self.bytes += frame.len();
        self.frames.push_back(frame);
        dropped
    }

    /// Adds a frame that precedes all frames that could still be dropped, and is never dropped itself.
    pub(super) fn pin(&mut self, frame: Frame) {
        let index = self.kept();
        self.bytes += frame.len();
        self.frames.insert(index, frame);
        self.pinned = index + 1;
    }

    fn kept(&self) -> usize {
        self.pinned.max(self.begun.into())
    }

    /// Removes the first frame, which must not be partly written.
    pub(super) fn pop(&mut self) -> Option<Frame> {
        let frame = self.frames.pop_front()?;
        self.bytes -= frame.len();
        self.pinned = self.pinned.saturating_sub(1);
        Some(frame)
    }

    /// Returns the buffers for the next vectored write, and their number.
    pub(super) fn slices(&self) -> ([IoSlice<'_>; MAX_SLICES], usize) {
        let mut slices = [IoSlice::new(&[]); MAX_SLICES];
        let mut used = 0;
        let parts = self.frames.iter().flat_map(Frame::parts).filter(|part| !part.is_empty());
        for (slice, part) in slices.iter_mut().zip(parts) {
            *slice = IoSlice::new(part);
            used += 1;
        }
        (slices, used)
    }

    /// Removes `written` bytes from the front. Returns the number of completed frames.
    pub(super) fn advance(&mut self, written: usize) -> usize {
        let mut left = written;
        let mut completed = 0;
        self.bytes -= written.min(self.bytes);
        while let Some(first) = self.frames.front_mut() {
            if left < first.len() {
                first.advance(left);
                self.begun |= left > 0;
                break;
            }
            left -= first.len();
            self.frames.pop_front();
            self.begun = false;
            completed += 1;
        }
        self.pinned = self.pinned.saturating_sub(completed);
        completed
    }

    /// Drops all frames after a disconnect, including a partly written one. Returns their number.
    pub(super) fn clear(&mut self) -> usize {
        let dropped = self.frames.len();
        self.frames.clear();
        (self.bytes, self.begun, self.pinned) = (0, false, 0);
        dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Returns a frame of `length` bytes (at least 9) that ends in `tag`. Frames with an odd tag have two buffers.
    fn frame(tag: u8, length: usize) -> Frame {
        let rest = length.max(9) - 8;
        if tag.is_multiple_of(2) {
            Frame::build(|out| out.resize(8 + rest, tag))
        } else {
            Frame::encode_with_tail(&0_u32, vec![tag; rest].into())
        }
    }

    fn tags(queue: &FrameQueue) -> Vec<u8> {
        queue.frames.iter().map(|frame| *frame.to_bytes().last().expect("a tag")).collect()
    }

    #[test]
    fn overflow_drops_oldest_frames() {
        let mut queue = FrameQueue::new(QueueLimits { frames: 3, bytes: 100 });
        for tag in 0..5 {
            assert_eq!(queue.push_newest(frame(tag, 10)), usize::from(tag > 2));
        }
        assert_eq!(tags(&queue), [2, 3, 4]);
        assert_eq!(queue.push_newest(frame(5, 90)), 2);
        assert_eq!(tags(&queue), [4, 5]);
    }

    #[test]
    fn a_frame_that_is_partly_written_stays() {
        let mut queue = FrameQueue::new(QueueLimits { frames: 2, bytes: 100 });
        queue.push_newest(frame(0, 10));
        queue.push_newest(frame(1, 10));
        assert_eq!(queue.advance(4), 0);
        assert_eq!(queue.push_newest(frame(2, 10)), 1);
        assert_eq!(tags(&queue), [0, 2]);
        assert_eq!(queue.frames[0].len(), 6);
        // The partly written frame is kept even if the new frame alone exceeds the limit.
        assert_eq!(queue.push_newest(frame(3, 1000)), 1);
        assert_eq!(tags(&queue), [0, 3]);
    }

    #[test]
    fn pinned_frames_precede_the_unsent_ones_and_outlast_an_overflow() {
        let mut queue = FrameQueue::new(QueueLimits { frames: 2, bytes: 100 });
        (0..2).for_each(|tag| _ = queue.push_newest(frame(tag, 10)));
        queue.advance(4);
        (7..9).for_each(|tag| queue.pin(frame(tag, 10)));
        assert_eq!(tags(&queue), [0, 7, 8, 1]);
        assert_eq!(queue.advance(16), 2);
        assert_eq!((queue.push_newest(frame(2, 10)), queue.push_newest(frame(3, 10))), (1, 1));
        assert_eq!(tags(&queue), [8, 3]);
    }

    #[test]
    fn full_queue_rejects_frame() {
        let mut queue = FrameQueue::new(QueueLimits { frames: 2, bytes: 100 });
        assert!(queue.push(frame(0, 1000)), "an empty queue takes any frame");
        assert!(!queue.push(frame(1, 1)));
        assert_eq!(queue.advance(1000), 1);
        assert!(queue.push(frame(2, 50)));
        assert!(queue.push(frame(3, 50)));
        assert!(!queue.push(frame(4, 0)));
        assert_eq!(tags(&queue), [2, 3]);
    }

    proptest! {
        #[test]
        fn bytes_leave_in_order(lengths in prop::collection::vec(1..40_usize, 1..100), step in 1..100_usize) {
            let mut queue = FrameQueue::new(QueueLimits { frames: 1000, bytes: 1 << 20 });
            let mut expected = Vec::new();
            for (index, length) in lengths.iter().enumerate() {
                let frame = frame(index as u8, *length);
                expected.extend_from_slice(&frame.to_bytes());
                prop_assert!(queue.push(frame));
            }
            let (mut written, mut completed) = (Vec::new(), 0);
            while !queue.is_empty() {
                let (slices, used) = queue.slices();
                let piece: Vec<u8> = slices[..used].iter().flat_map(|slice| slice.iter().copied()).take(step).collect();
                completed += queue.advance(piece.len());
                written.extend(piece);
            }
            prop_assert_eq!(written, expected);
            prop_assert_eq!(completed, lengths.len());
            prop_assert_eq!(queue.bytes, 0);
        }
    }
}
