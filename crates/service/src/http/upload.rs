//! Reads request bodies within size, time and memory limits.

use super::{Budget, Lease};
use crate::problem::{Kind, Problem};
use bytes::Bytes;
use http_body::Body as HttpBody;
use scatter_auth::Caller;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;
use tokio::time::Instant;

/// Size and time limits for reading a request body.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BodyLimits {
    /// The maximum size of the body in bytes.
    pub maximum_bytes: usize,
    /// The setting that controls [`Self::maximum_bytes`], if any. Error messages name it.
    pub setting: Option<&'static str>,
    /// The maximum pause between two reads.
    pub idle: Duration,
    /// The deadline for receiving the whole body.
    pub deadline: Instant,
}

impl BodyLimits {
    /// Returns the 413 error for a body over the size limit.
    #[must_use]
    pub fn too_large(&self) -> Problem {
        let Self { maximum_bytes, setting, .. } = self;
        let setting = setting.map(|setting| format!(" (the setting `{setting}`)")).unwrap_or_default();
        Problem::new(Kind::TooLarge, format!("the body has more than {maximum_bytes} bytes{setting}"))
    }
}

/// Request bodies up to this size do not count against the memory budget. They fit in the read buffer that every active
/// connection has anyway.
pub const SMALL_REQUEST_BYTES: usize = 8 << 10;

/// Reads a whole request body, without a copy if it arrives in one piece. A body above [`SMALL_REQUEST_BYTES`] is
/// charged to `budget` as it arrives, and is returned with the `Lease` that reserves its memory.
pub async fn read_body<B>(
    body: &mut B,
    limits: BodyLimits,
    budget: &Budget,
    caller: &Caller,
) -> Result<(Bytes, Option<Lease>), Problem>
where
    B: HttpBody<Data = Bytes> + Unpin,
{
    let max = match body.size_hint().exact().map(usize::try_from) {
        None => limits.maximum_bytes,
        Some(Ok(length)) if length <= limits.maximum_bytes => length,
        Some(_) => return Err(limits.too_large()),
    };
    let mut buffer = Buffer { first: Bytes::new(), joined: Vec::new(), max };
    while let Some(piece) = next_piece(body, limits).await? {
        if buffer.length_with(&piece, limits)? > SMALL_REQUEST_BYTES {
            let lease = budget.lease(caller);
            // Box the future that reads large bodies. Otherwise its size would be added to the future of every small
            // request.
            let bytes = Box::pin(read_large(body, limits, &lease, buffer, piece)).await?;
            return Ok((bytes, Some(lease)));
        }
        buffer.push(piece);
    }
    Ok((buffer.finish(), None))
}

/// Appends `piece`, a chunk that has already arrived, to `buffer`, followed by the rest of the body. Grows the memory
/// reservation in `lease` to cover the whole body.
async fn read_large<B>(
    body: &mut B,
    limits: BodyLimits,
    lease: &Lease,
    mut buffer: Buffer,
    piece: Bytes,
) -> Result<Bytes, Problem>
where
    B: HttpBody<Data = Bytes> + Unpin,
{
    lease.start_transfer();
    let mut next = Some(piece);
    while let Some(piece) = next {
        if !lease.try_reserve_part(buffer.length_with(&piece, limits)?, buffer.max) {
            // Too little of the memory budget is left to reserve memory chunk by chunk. Reserve the body's full length
            // before reading more.
            lease.reserve(buffer.max, limits.deadline).await?;
            lease.start_transfer();
        }
        lease.record_progress(piece.len());
        buffer.push(piece);
        next = tokio::select! {
            biased;
            piece = next_piece(body, limits) => piece?,
            problem = lease.revoked() => return Err(problem),
        };
    }
    let bytes = buffer.finish();
    lease.commit(bytes.len())?;
    Ok(bytes)
}

/// The part of a body received so far. A single chunk is kept in `first` without copying. Several chunks are
/// concatenated in `joined`.
struct Buffer {
    first: Bytes,
    joined: Vec<u8>,
    /// The `Content-Length`, or the size limit if the header is absent.
    max: usize,
}

impl Buffer {
    fn length_with(&self, piece: &Bytes, limits: BodyLimits) -> Result<usize, Problem> {
        let length = self.first.len() + self.joined.len() + piece.len();
        if length <= self.max { Ok(length) } else { Err(limits.too_large()) }
    }

    fn push(&mut self, piece: Bytes) {
        if self.first.is_empty() && self.joined.is_empty() {
            self.first = piece;
            return;
        }
        let length = self.first.len() + self.joined.len() + piece.len();
        if length > self.joined.capacity() {
            self.joined.reserve_exact((2 * length).min(self.max) - self.joined.len());
        }
        self.joined.extend_from_slice(&std::mem::take(&mut self.first));
        self.joined.extend_from_slice(&piece);
    }

    fn finish(self) -> Bytes {
        if self.joined.is_empty() { self.first } else { self.joined.into() }
    }
}

async fn next_piece<B>(body: &mut B, limits: BodyLimits) -> Result<Option<Bytes>, Problem>
where
    B: HttpBody<Data = Bytes> + Unpin,
{
    loop {
        // Poll once before creating a timer. The data has usually arrived, and the timer costs more than the read.
        let immediate = poll_fn(|cx| match Pin::new(&mut *body).poll_frame(cx) {
            Poll::Ready(frame) => Poll::Ready(Some(frame)),
            Poll::Pending => Poll::Ready(None),
        });
        let frame = match immediate.await {
            Some(frame) => frame,
            None => {
                let end = limits.deadline.min(Instant::now() + limits.idle);
                let frame = poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx));
                tokio::time::timeout_at(end, frame).await.map_err(|_| too_slow())?
            }
        };
        match frame {
            None => return Ok(None),
            // Trailers are ignored.
            Some(Ok(frame)) => match frame.into_data() {
                Ok(piece) if piece.is_empty() => {}
                Ok(piece) => return Ok(Some(piece)),
                Err(_) => {}
            },
            Some(Err(_)) => return Err(Problem::new(Kind::Malformed, "the body ended early or is not well formed")),
        }
    }
}

fn too_slow() -> Problem {
    Problem::new(Kind::BodyTooSlow, "timed out reading the request body (`http.body_idle_ms`, Request-Timeout)")
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body::Frame;
    use http_body_util::{BodyExt as _, Full, StreamBody};
    use scatter_protocol::admission::Limiter;

    type Item = Result<Frame<Bytes>, !>;

    fn limits() -> BodyLimits {
        let deadline = Instant::now() + Duration::from_secs(60);
        BodyLimits {
            maximum_bytes: 10,
            setting: Some("api.maximum_value_bytes"),
            idle: Duration::from_millis(50),
            deadline,
        }
    }

    async fn read_small(
        body: &mut (impl HttpBody<Data = Bytes> + Unpin),
        limits: BodyLimits,
    ) -> Result<Bytes, Problem> {
        let caller = scatter_auth::Auth::default().peer(None, None);
        Ok(read_body(body, limits, &Budget::new(Limiter::BodyMemory, 10, "full"), &caller).await?.0)
    }

    fn pieces(pieces: &[&'static str]) -> Vec<Item> {
        pieces.iter().map(|piece| Ok(Frame::data(Bytes::from_static(piece.as_bytes())))).collect()
    }

    #[tokio::test]
    async fn one_piece_is_not_copied() {
        let bytes = Bytes::from_static(b"0123456789");
        let read = read_small(&mut Full::new(bytes.clone()), limits()).await.expect("read");
        assert_eq!(read.as_ptr(), bytes.as_ptr());
        let mut stream = StreamBody::new(futures::stream::iter(vec![Item::Ok(Frame::data(bytes.clone()))]));
        let read = read_small(&mut stream, limits()).await.expect("read");
        assert_eq!(read.as_ptr(), bytes.as_ptr());
    }

    #[tokio::test]
    async fn several_pieces_are_joined() {
        let mut stream = StreamBody::new(futures::stream::iter(pieces(&["ab", "", "cde", "f"])));
        assert_eq!(read_small(&mut stream, limits()).await.expect("read"), "abcdef");
    }

    #[tokio::test]
    async fn body_over_the_limit_is_rejected() {
        let rejected = |problem: Problem| {
            assert_eq!(problem.kind, Kind::TooLarge);
            assert!(problem.detail.contains("10 bytes") && problem.detail.contains("api.maximum_value_bytes"));
        };
        let mut declared = Full::new(Bytes::from_static(b"01234567890"));
        rejected(read_small(&mut declared, limits()).await.expect_err("too large"));
        assert!(declared.frame().await.is_some(), "the body is still unread");
        let mut stream = StreamBody::new(futures::stream::iter(pieces(&["01234", "56789", "0"])));
        rejected(read_small(&mut stream, limits()).await.expect_err("too large"));
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_body_times_out() {
        let first = futures::stream::iter(pieces(&["a"]));
        let mut stalled = StreamBody::new(futures::StreamExt::chain(first, futures::stream::pending()));
        let problem = read_small(&mut stalled, limits()).await.expect_err("too slow");
        assert_eq!(problem.kind, Kind::BodyTooSlow);
        // A trickling body never hits the idle timeout, but still fails at the deadline.
        let drip = futures::stream::unfold((), |()| async {
            tokio::time::sleep(Duration::from_millis(40)).await;
            Some((Item::Ok(Frame::data(Bytes::from_static(b"a"))), ()))
        });
        let deadline = Instant::now() + Duration::from_millis(100);
        let mut dripping = StreamBody::new(Box::pin(drip));
        let problem = read_small(&mut dripping, BodyLimits { deadline, ..limits() }).await;
        assert_eq!(problem.expect_err("too slow").kind, Kind::BodyTooSlow);
    }
}
