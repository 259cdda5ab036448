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

const MAX_QUEUED_SPANS: usize = 4096;

/// A batch is sent as soon as it has this many spans.
const BATCH_SIZE: usize = 512;

/// The maximum time to wait for a batch to fill.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// How long an exiting program waits for queued spans to be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The span of an ongoing call to another program. The span is recorded when dropped, even if the call was cancelled.
/// The called program's spans therefore still have their parent.
#[derive(Debug)]
pub struct ClientSpan(Span);

impl ClientSpan {
    pub(super) fn begin(parent: Context, name: &'static str) -> Self {
        Self(Span { kind: Kind::Client, ..Span::child(parent, name, Instant::now(), Duration::ZERO) })
    }

    /// Returns this span's context, which the called program uses as the parent of its own spans.
    #[must_use]
    pub const fn context(&self) -> Context {
        self.0.context
    }
}

impl Drop for ClientSpan {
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
static PIPELINE: OnceLock<Pipeline> = OnceLock::new();

struct Pipeline {
    queue: mpsc::Sender<Span>,
    sample_ratio: f64,
    /// Cancelled at shutdown, to send the queued spans immediately.
    shutdown: CancellationToken,
    task: Mutex<Option<JoinHandle<()>>>,
}

/// Starts the export task if `trace.otlp` is set. Must be called on the program's runtime.
pub(crate) fn start(settings: &TraceSettings, program: &Program) {
    let Some(endpoint) = settings.otlp.clone() else { return };
    PIPELINE.get_or_init(|| {
        let (queue, waiting) = mpsc::channel(MAX_QUEUED_SPANS);
        let shutdown = CancellationToken::new();
        let task = tokio::spawn(send(waiting, endpoint, Exporter::new(program), shutdown.clone()));
        Pipeline { queue, sample_ratio: settings.sample.into(), shutdown, task: Mutex::new(Some(task)) }
    });
}

/// Waits briefly for queued spans to be sent. Call this before the process exits.
pub(crate) async fn finish() {
    let Some(pipeline) = PIPELINE.get() else { return };
    pipeline.shutdown.cancel();
    let task = pipeline.task.lock().take();
    if let Some(task) = task {
        // Spans that are still queued after the timeout are lost.
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, task).await;
    }
}

/// Returns true if span export is enabled.
pub(super) fn is_exporting() -> bool {
    PIPELINE.get().is_some()
}

/// Makes the random sampling decision for one request.
pub(super) fn should_sample() -> bool {
    PIPELINE.get().is_some_and(|pipeline| pipeline.sample_ratio > 0.0 && rand::random::<f64>() < pipeline.sample_ratio)
}

/// Queues a span if export is enabled. Never blocks.
pub fn record(span: Span) {
    if let Some(pipeline) = PIPELINE.get()
        && pipeline.queue.try_send(span).is_err()
    {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

/// Returns the numbers of spans sent and dropped since startup.
pub(crate) fn counts() -> Counts {
    Counts { sent: SENT.load(Ordering::Relaxed), dropped: DROPPED.load(Ordering::Relaxed) }
}

/// Sends batches until shutdown. A failed batch is not retried, because newer spans are more useful.
async fn send(mut waiting: mpsc::Receiver<Span>, endpoint: Endpoint, exporter: Exporter, shutdown: CancellationToken) {
    let mut is_healthy = true;
    while let Some(batch) = next_batch(&mut waiting, &shutdown).await {
        let count = batch.len() as u64;
        let sent = exporter.send(&endpoint, &batch).await;
        let rejected = sent.as_ref().map_or(count, |rejected| count.min(*rejected));
        SENT.fetch_add(count - rejected, Ordering::Relaxed);
        DROPPED.fetch_add(rejected, Ordering::Relaxed);
        match (sent, is_healthy) {
            (Err(error), true) => {
                tracing::warn!(%endpoint, %error, "span export failed; dropping spans until it recovers")
            }
            (Ok(_), false) => tracing::info!(%endpoint, "span export recovered"),
            (Ok(_), true) | (Err(_), false) => {}
        }
        is_healthy = rejected < count;
    }
}

/// Collects the next batch. Returns `None` at shutdown, once the queue is empty.
async fn next_batch(waiting: &mut mpsc::Receiver<Span>, shutdown: &CancellationToken) -> Option<Vec<Span>> {
    let mut batch = Vec::new();
    tokio::select! {
        biased;
        first = waiting.recv() => batch.push(first?),
        () = shutdown.cancelled() => return None,
    }
    let others = async { while batch.len() < BATCH_SIZE && waiting.recv_many(&mut batch, BATCH_SIZE).await > 0 {} };
    tokio::select! {
        biased;
        () = others => {}
        () = shutdown.cancelled() => {}
        () = tokio::time::sleep(BATCH_DELAY) => {}
    }
    Some(batch)
}
