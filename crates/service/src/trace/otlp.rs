//! Encodes spans as OTLP and sends them to a collector over plain HTTP.

use super::settings::Endpoint;
use super::span::{Kind, Span};
use crate::Program;
use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use opentelemetry_proto::tonic::collector::trace::v1::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value::Value};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::{
    self as proto, ResourceSpans, ScopeSpans, span::SpanKind, status::StatusCode as Code,
};
use prost::Message as _;
use std::time::{Duration, Instant, SystemTime};
use tokio::net::TcpStream;

/// The timeout for exporting one batch.
const TIMEOUT: Duration = Duration::from_secs(5);

const MAX_RESPONSE_BYTES: usize = 64 << 10;

const MEDIA_TYPE: &str = "application/x-protobuf";

/// The reason a batch could not be exported.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExportError {
    #[error("no answer within {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error("{0}")]
    Unreachable(#[from] std::io::Error),
    #[error("{0}")]
    Http(#[from] hyper::Error),
    #[error("the collector returned {0}")]
    Rejected(StatusCode),
}

/// An OTLP client.
pub(super) struct Exporter {
    /// The attributes that identify this process.
    resource: Resource,
    scope: InstrumentationScope,
}

impl Exporter {
    pub(super) fn new(program: &Program) -> Self {
        let text = |name, value: &str| attribute(name, Value::StringValue(value.to_owned()));
        let mut attributes = vec![
            text("service.name", program.name),
            text("service.version", program.version),
            text("service.instance.id", &format!("{:032x}", rand::random::<u128>())),
            attribute("process.pid", Value::IntValue(std::process::id().into())),
        ];
        if let Ok(host) = std::fs::read_to_string("/proc/sys/kernel/hostname") {
            attributes.push(text("host.name", host.trim()));
        }
        Self {
            resource: Resource { attributes, ..Resource::default() },
            scope: InstrumentationScope { name: "scatter".into(), ..InstrumentationScope::default() },
        }
    }

    /// Sends a batch. Returns the number of spans that the collector rejected.
    pub(super) async fn send(&self, endpoint: &Endpoint, batch: &[Span]) -> Result<u64, ExportError> {
        let body = self.export_request(batch).encode_to_vec();
        tokio::time::timeout(TIMEOUT, post(endpoint, body.into())).await.unwrap_or(Err(ExportError::Timeout))
    }

    fn export_request(&self, batch: &[Span]) -> ExportTraceServiceRequest {
        // Spans hold monotonic times. Read both clocks to convert them to wall-clock times.
        let now = (Instant::now(), SystemTime::now());
        let spans = batch.iter().map(|span| to_proto(span, now)).collect();
        let scope_spans = vec![ScopeSpans { scope: Some(self.scope.clone()), spans, ..ScopeSpans::default() }];
        let resource = Some(self.resource.clone());
        ExportTraceServiceRequest {
            resource_spans: vec![ResourceSpans { resource, scope_spans, ..ResourceSpans::default() }],
        }
    }
}

async fn post(endpoint: &Endpoint, body: Bytes) -> Result<u64, ExportError> {
    let stream = TcpStream::connect((endpoint.host.as_str(), endpoint.port)).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let mut request = Request::post(endpoint.path.as_str()).body(Full::new(body)).unwrap_or_default();
    let headers = request.headers_mut();
    headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static(MEDIA_TYPE));
    if let Ok(host) = endpoint.authority().try_into() {
        headers.insert(header::HOST, host);
    }
    let exchange = async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        // If the body cannot be read, rely on the status alone.
        let answer = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await;
        let answer = answer.map(http_body_util::Collected::to_bytes).unwrap_or_default();
        if !status.is_success() {
            return Err(ExportError::Rejected(status));
        }
        let rejected = ExportTraceServiceResponse::decode(answer).ok().and_then(|answer| answer.partial_success);
        Ok(rejected.map_or(0, |rejected| u64::try_from(rejected.rejected_spans).unwrap_or(0)))
    };
    tokio::pin!(exchange);
    tokio::select! {
        result = &mut exchange => result,
        // The connection finished or failed. In both cases `exchange` has the more precise result.
        _ = connection => exchange.await,
    }
}

fn to_proto(span: &Span, (now, wall): (Instant, SystemTime)) -> proto::Span {
    let started = wall.checked_sub(now.saturating_duration_since(span.started)).unwrap_or(SystemTime::UNIX_EPOCH);
    let nanoseconds = |time: SystemTime| {
        let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
    };
    let texts = span.attributes.iter().map(|(name, value)| attribute(name, Value::StringValue(value.clone())));
    let status = span.status.map(|status| attribute("http.response.status_code", Value::IntValue(status.into())));
    proto::Span {
        trace_id: span.context.trace.to_be_bytes().into(),
        span_id: span.context.span.to_be_bytes().into(),
        parent_span_id: span.parent.map(|parent| parent.to_be_bytes().into()).unwrap_or_default(),
        name: span.name.to_string(),
        kind: match span.kind {
            Kind::Server => SpanKind::Server,
            Kind::Internal => SpanKind::Internal,
            Kind::Client => SpanKind::Client,
        }
        .into(),
        start_time_unix_nano: nanoseconds(started),
        end_time_unix_nano: nanoseconds(started + span.duration),
        attributes: texts.chain(status).collect(),
        status: span.is_failure.then(|| proto::Status { code: Code::Error.into(), ..proto::Status::default() }),
        ..proto::Span::default()
    }
}

fn attribute(name: &str, value: Value) -> KeyValue {
    KeyValue { key: name.to_owned(), value: Some(AnyValue { value: Some(value) }), ..KeyValue::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::{Context, TraceSettings};
    use opentelemetry_proto::tonic::collector::trace::v1::ExportTracePartialSuccess;
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;

    const PROGRAM: Program = Program { name: "scatter-test", about: "A test.", version: "9.8.7", flags: &[] };

    async fn listen() -> (TcpListener, Endpoint) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let text = format!("otlp = \"http://{}\"\nsample = 1", listener.local_addr().expect("bound"));
        let settings: TraceSettings = toml::from_str(&text).expect("settings");
        (listener, settings.otlp.expect("an endpoint"))
    }

    fn spans() -> [Span; 2] {
        let whole = Context { trace: 1, span: 2 };
        let started = Instant::now();
        let mut first = Span::child(whole, "first", started, Duration::from_millis(3));
        (first.status, first.is_failure) = (Some(503), true);
        [first, Span::child(whole, "second", started, Duration::ZERO)]
    }

    #[test]
    fn instances_of_one_program_have_different_ids() {
        let id = || {
            let mut attributes = Exporter::new(&PROGRAM).resource.attributes.into_iter();
            attributes.find(|attribute| attribute.key == "service.instance.id").expect("an id")
        };
        assert_ne!(id(), id());
    }

    #[tokio::test]
    async fn exports_batch_and_counts_rejected_spans() {
        let (listener, endpoint) = listen().await;
        let (sender, mut batches) = mpsc::channel(1);
        let take = axum::routing::post(async move |body: Bytes| {
            sender.send(ExportTraceServiceRequest::decode(body).expect("OTLP")).await.expect("the receiver is alive");
            let rejected = ExportTracePartialSuccess { rejected_spans: 1, ..Default::default() };
            ExportTraceServiceResponse { partial_success: Some(rejected) }.encode_to_vec()
        });
        tokio::spawn(async move { axum::serve(listener, axum::Router::new().route("/v1/traces", take)).await });
        let rejected = Exporter::new(&PROGRAM).send(&endpoint, &spans()).await.expect("the export succeeds");
        assert_eq!(rejected, 1);
        let batch = batches.recv().await.expect("a batch");
        let spans = &batch.resource_spans[0].scope_spans[0].spans;
        assert_eq!(spans.iter().map(|span| span.name.as_str()).collect::<Vec<_>>(), ["first", "second"]);
        assert_eq!(spans[0].end_time_unix_nano - spans[0].start_time_unix_nano, 3_000_000);
        assert_eq!(spans[0].attributes, [attribute("http.response.status_code", Value::IntValue(503))]);
        assert_eq!(spans[0].parent_span_id, 2_u64.to_be_bytes());
        assert!(spans[0].status.is_some() && spans[1].status.is_none());
    }

    #[tokio::test]
    async fn failing_or_unreachable_collector_is_an_error() {
        let (listener, endpoint) = listen().await;
        let exporter = Exporter::new(&PROGRAM);
        let served = tokio::spawn(async move { axum::serve(listener, axum::Router::new()).await });
        assert!(matches!(exporter.send(&endpoint, &spans()).await, Err(ExportError::Rejected(StatusCode::NOT_FOUND))));
        served.abort();
        drop(served.await);
        assert!(matches!(exporter.send(&endpoint, &spans()).await, Err(ExportError::Unreachable(_))));
    }
}
