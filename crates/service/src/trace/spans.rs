//! Batches and exports spans. A background task drains a bounded queue. Recording never blocks: spans that do not fit
//! in the queue are dropped and counted.

use super::otlp::Exporter;
use super::settings::{Endpoint, TraceSettings};
use super::span::{Context, Kind, Span};
use crate::Program;
use parking_lot::Mutex;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

const MOST_WAITING: usize = 4096;

/// A batch is sent as soon as it has this many spans.
const MOST_AT_ONCE: usize = 512;

/// The maximum time to wait for a batch to fill.
const GATHER: Duration = Duration::from_secs(1);

/// How long an exiting program waits for queued spans to be sent.
const LAST_SPANS: Duration = Duration::from_millis(500);

/// A client span in progress. It is recorded when dropped, so the spans of a cancelled call still have their parent.
#[derive(Debug)]
pub struct Call(Span);

impl Call {
    pub(super) fn begin(parent: Context, name: &'static str) -> Self {
        Self(Span { kind: Kind::Client, ..Span::part(parent, name, Instant::now(), Duration::ZERO) })
    }

    /// Returns the parent for the spans of the called program.
    #[must_use]
    pub const fn context(&self) -> Context {
        self.0.context
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        record(Span { duration: self.0.started.elapsed(), ..self.0.clone() });
    }
}

/// The numbers of sent and dropped spans.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Counts {
    pub(crate) sent: u64,
    pub(crate) dropped: u64,
}

static SENT: AtomicU64 = AtomicU64::new(0);
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Set only if span export is enabled.
static COLLECTOR: OnceLock<Collector> = OnceLock::new();

struct Collector {
    queue: mpsc::Sender<Span>,
    share: f64,
    /// Cancelled at shutdown, to send the queued spans immediately.
    ends: CancellationToken,
    sending: Mutex<Option<JoinHandle<()>>>,
}

/// Starts the export task if `trace.otlp` is set. Must be called on the program's runtime.
pub(crate) fn start(settings: &TraceSettings, program: &Program) {
    let Some(endpoint) = settings.otlp.clone() else { return };
    COLLECTOR.get_or_init(|| {
        let (queue, waiting) = mpsc::channel(MOST_WAITING);
        let ends = CancellationToken::new();
        let sending = tokio::spawn(send(waiting, endpoint, Exporter::new(program), ends.clone()));
        Collector { queue, share: settings.sample.into(), ends, sending: Mutex::new(Some(sending)) }
    });
}

/// Waits briefly for queued spans to be sent. Call this before the process exits.
pub(crate) async fn finish() {
    let Some(collector) = COLLECTOR.get() else { return };
    collector.ends.cancel();
    let sending = collector.sending.lock().take();
    if let Some(sending) = sending {
        // Spans that are still queued after the timeout are lost.
        let _ = tokio::time::timeout(LAST_SPANS, sending).await;
    }
}

/// Returns true if span export is enabled.
pub(super) fn is_exporting() -> bool {
    COLLECTOR.get().is_some()
}

/// Makes the random sampling decision for one request.
pub(super) fn should_sample() -> bool {
    COLLECTOR.get().is_some_and(|collector| collector.share > 0.0 && rand::random::<f64>() < collector.share)
}

/// Queues a span if export is enabled. Never blocks.
pub fn record(span: Span) {
    if let Some(collector) = COLLECTOR.get()
        && collector.queue.try_send(span).is_err()
    {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns the numbers of spans sent and dropped since startup.
pub(crate) fn counts() -> Counts {
    Counts { sent: SENT.load(Ordering::Relaxed), dropped: DROPPED.load(Ordering::Relaxed) }
}

/// Sends batches until shutdown. A failed batch is not retried, because newer spans are more useful.
async fn send(mut waiting: mpsc::Receiver<Span>, endpoint: Endpoint, receiver: Exporter, ends: CancellationToken) {
    let mut is_taken = true;
    while let Some(batch) = gather(&mut waiting, &ends).await {
        let count = batch.len() as u64;
        let sent = receiver.send(&endpoint, &batch).await;
        let rejected = sent.as_ref().map_or(count, |rejected| count.min(*rejected));
        SENT.fetch_add(count - rejected, Ordering::Relaxed);
        DROPPED.fetch_add(rejected, Ordering::Relaxed);
        match (sent, is_taken) {
            (Err(error), true) => {
                tracing::warn!(%endpoint, %error, "span export failed; dropping spans until it recovers")
            }
            (Ok(_), false) => tracing::info!(%endpoint, "span export recovered"),
            (Ok(_), true) | (Err(_), false) => {}
        }
        is_taken = rejected < count;
    }
}

/// Collects the next batch. Returns `None` at shutdown, once the queue is empty.
async fn gather(waiting: &mut mpsc::Receiver<Span>, ends: &CancellationToken) -> Option<Vec<Span>> {
    let mut batch = Vec::new();
    tokio::select! {
        biased;
        first = waiting.recv() => batch.push(first?),
        () = ends.cancelled() => return None,
    }
    let others = async { while batch.len() < MOST_AT_ONCE && waiting.recv_many(&mut batch, MOST_AT_ONCE).await > 0 {} };
    tokio::select! {
        biased;
        () = others => {}
        () = ends.cancelled() => {}
        () = tokio::time::sleep(GATHER) => {}
    }
    Some(batch)
}
