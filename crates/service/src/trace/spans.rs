//! Spans on their way out: a queue of bounded length, filled by whoever has one and emptied by one task. Nobody waits for it: what it has
//! no room for is dropped and counted.

use super::otlp::Receiver;
use super::settings::{Endpoint, TraceSettings};
use crate::configuration::Program;
use parking_lot::Mutex;
use std::borrow::Cow;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The most spans that wait.
const MOST_WAITING: usize = 4096;

/// The most spans that are sent at once.
const MOST_AT_ONCE: usize = 512;

/// How long the first span of a batch waits for others.
const GATHER: Duration = Duration::from_secs(1);

/// How long a program that ends waits for its last spans to be sent.
const LAST_SPANS: Duration = Duration::from_millis(500);

/// The ids of a span.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Context {
    /// Of its trace.
    pub trace: u128,
    /// Its own.
    pub span: u64,
}

/// How work came about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Somebody outside the program asked for it.
    Asked,
    /// It is a part of something else.
    Part,
    /// This program called another one.
    Client,
}

/// Something that was done for a request, and how long it took.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Span {
    /// Its ids.
    pub context: Context,
    /// The span that it is a part of.
    pub parent: Option<u64>,
    /// How it came about.
    pub kind: Kind,
    /// What was done.
    pub name: Cow<'static, str>,
    /// When it began.
    pub begun: Instant,
    /// How long it took.
    pub took: Duration,
    /// It failed, by no fault of who asked.
    pub is_failure: bool,
    /// The status of an answer over HTTP.
    pub status: Option<u16>,
    /// What else is to be told.
    pub attributes: Vec<(&'static str, String)>,
}

impl Span {
    /// A part of the span `of`, with an id of its own.
    #[must_use]
    pub fn part(of: Context, name: &'static str, begun: Instant, took: Duration) -> Self {
        let context = Context { trace: of.trace, span: rand::random() };
        Self {
            context,
            parent: Some(of.span),
            kind: Kind::Part,
            name: name.into(),
            begun,
            took,
            is_failure: false,
            status: None,
            attributes: Vec::new(),
        }
    }
}

/// A client span in progress. It is recorded when dropped, so the spans of a cancelled call still have their parent.
#[derive(Debug)]
pub struct Call(Span);

impl Call {
    pub(super) fn begin(parent: Context, name: &'static str) -> Self {
        Self(Span { kind: Kind::Client, ..Span::part(parent, name, Instant::now(), Duration::ZERO) })
    }

    /// The parent for the spans of the called program.
    #[must_use]
    pub const fn context(&self) -> Context {
        self.0.context
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        record(Span { took: self.0.begun.elapsed(), ..self.0.clone() });
    }
}

/// What became of spans.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Counts {
    pub(crate) sent: u64,
    pub(crate) dropped: u64,
}

static SENT: AtomicU64 = AtomicU64::new(0);
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// There once spans are to be sent.
static COLLECTOR: OnceLock<Collector> = OnceLock::new();

struct Collector {
    queue: mpsc::Sender<Span>,
    share: f64,
    /// No more spans come: those that wait are to be sent at once.
    ends: CancellationToken,
    sending: Mutex<Option<JoinHandle<()>>>,
}

/// Sends spans from here on, if the settings say where. Must be called inside the program's runtime.
pub(crate) fn start(settings: &TraceSettings, program: &Program) {
    let Some(endpoint) = settings.otlp.clone() else { return };
    COLLECTOR.get_or_init(|| {
        let (queue, waiting) = mpsc::channel(MOST_WAITING);
        let ends = CancellationToken::new();
        let sending = tokio::spawn(send(waiting, endpoint, Receiver::new(program), ends.clone()));
        Collector { queue, share: settings.sample.into(), ends, sending: Mutex::new(Some(sending)) }
    });
}

/// Waits a moment for the last spans to be sent: before the program ends.
pub(crate) async fn finish() {
    let Some(collector) = COLLECTOR.get() else { return };
    collector.ends.cancel();
    let sending = collector.sending.lock().take();
    if let Some(sending) = sending {
        // What is left then is lost with the program.
        let _ = tokio::time::timeout(LAST_SPANS, sending).await;
    }
}

/// Whether spans are sent.
pub(super) fn is_collecting() -> bool {
    COLLECTOR.get().is_some()
}

/// Whether a request is among those that are traced.
pub(super) fn draw() -> bool {
    COLLECTOR.get().is_some_and(|collector| collector.share > 0.0 && rand::random::<f64>() < collector.share)
}

/// Has a span sent, if the program sends any. Never waits.
pub fn record(span: Span) {
    if let Some(collector) = COLLECTOR.get()
        && collector.queue.try_send(span).is_err()
    {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

/// What became of spans so far.
pub(crate) fn counts() -> Counts {
    Counts { sent: SENT.load(Ordering::Relaxed), dropped: DROPPED.load(Ordering::Relaxed) }
}

/// Sends batch after batch. One that is not taken is dropped: the next one is newer.
async fn send(mut waiting: mpsc::Receiver<Span>, endpoint: Endpoint, receiver: Receiver, ends: CancellationToken) {
    let mut is_taken = true;
    while let Some(batch) = gather(&mut waiting, &ends).await {
        let count = batch.len() as u64;
        let sent = receiver.send(&endpoint, &batch).await;
        let rejected = sent.as_ref().map_or(count, |rejected| count.min(*rejected));
        SENT.fetch_add(count - rejected, Ordering::Relaxed);
        DROPPED.fetch_add(rejected, Ordering::Relaxed);
        match (sent, is_taken) {
            (Err(error), true) => tracing::warn!(%endpoint, %error, "spans are not taken, and dropped until they are"),
            (Ok(_), false) => tracing::info!(%endpoint, "spans are taken again"),
            (Ok(_), true) | (Err(_), false) => {}
        }
        is_taken = rejected < count;
    }
}

/// The next batch; `None` if there will be none.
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
