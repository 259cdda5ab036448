//! Request tracing: request IDs, timing breakdowns, and OTLP export to a healthy, unresponsive or absent collector.

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value as Text;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use prost::Message as _;
use scatter_e2e::cluster::{Cluster, Member, get_with_retries, put_with_retries};
use scatter_e2e::http::{self, Request};
use scatter_e2e::{programs, wait};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};

const SENT: &str = "scatter_trace_spans_sent_total";
const DROPPED: &str = "scatter_trace_spans_dropped_total";

/// A span that the collector has received.
#[derive(Clone, Debug)]
struct ReceivedSpan {
    program: String,
    name: String,
    trace: Vec<u8>,
    span: Vec<u8>,
    parent: Vec<u8>,
    kind: SpanKind,
}

/// A mock OTLP/HTTP collector.
#[derive(Clone)]
struct Collector {
    address: SocketAddr,
    received: Arc<Mutex<Vec<ReceivedSpan>>>,
}

impl Collector {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let collector = Self { address: listener.local_addr().expect("bound"), received: Arc::default() };
        let server = collector.clone();
        std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| server.serve(stream)));
        collector
    }

    /// Serves one export request and closes the connection.
    fn serve(&self, stream: TcpStream) {
        let mut reader = BufReader::new(stream);
        let (mut line, mut length) = (String::new(), 0);
        reader.read_line(&mut line).expect("a request");
        assert!(line.starts_with("POST /v1/traces "), "{line}");
        while !line.trim().is_empty() {
            line.clear();
            reader.read_line(&mut line).expect("a header");
            if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().expect("a length");
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body).expect("a body");
        let batch = ExportTraceServiceRequest::decode(&body[..]).expect("OTLP");
        self.received
            .lock()
            .expect("the lock is not poisoned")
            .extend(batch.resource_spans.into_iter().flat_map(decode_spans));
        reader.get_mut().write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n").expect("sent");
    }

    fn received(&self) -> Vec<ReceivedSpan> {
        self.received.lock().expect("the lock is not poisoned").clone()
    }
}

fn decode_spans(from: opentelemetry_proto::tonic::trace::v1::ResourceSpans) -> Vec<ReceivedSpan> {
    let resource = from.resource.expect("a resource");
    let name = resource.attributes.into_iter().find(|attribute| attribute.key == "service.name");
    let Some(Text::StringValue(program)) = name.and_then(|name| name.value?.value) else {
        panic!("service.name is missing")
    };
    let spans = from.scope_spans.into_iter().flat_map(|scope| scope.spans);
    let received = spans.map(|span| {
        assert!(0 < span.start_time_unix_nano && span.start_time_unix_nano <= span.end_time_unix_nano, "{span:?}");
        let (program, kind) = (program.clone(), span.kind());
        ReceivedSpan {
            program,
            kind,
            name: span.name,
            trace: span.trace_id,
            span: span.span_id,
            parent: span.parent_span_id,
        }
    });
    received.collect()
}

fn enable_export(member: &mut Member, to: SocketAddr) {
    member.set("trace.otlp", &format!("http://{to}"));
    member.set("trace.sample", "0");
}

#[test]
fn gateway_and_node_spans_form_one_trace() {
    let collector = Collector::start();
    let mut cluster = Cluster::prepare(3, &[]);
    cluster.nodes.iter_mut().for_each(|node| enable_export(node, collector.address));
    cluster.start_nodes();
    cluster.wait_ready();
    let gateway = cluster.prepare_gateway();
    enable_export(gateway, collector.address);
    gateway.start();
    gateway.wait_ready();
    let gateway = gateway.http;
    put_with_retries(gateway, "a", b"untraced");
    let headers = ["traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"];
    let put =
        Request::new("PUT", "/v1/kv/a").with_body(b"traced").with_headers(&headers).call(gateway).expect("a reply");
    assert_eq!((put.status, put.header("x-request-id")), (200, Some("4bf92f3577b34da6a3ce929d0e0e4736")));
    let wanted = ["PUT /v1/kv/{key}", "call node", "write", "queue", "apply"];
    wait::until_true("all spans have arrived", || {
        let names: BTreeSet<String> = collector.received().into_iter().map(|span| span.name).collect();
        wanted.iter().all(|name| names.contains(*name))
    });
    let spans = collector.received();
    assert!(spans.iter().all(|span| span.trace == 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736_u128.to_be_bytes()));
    let named = |name: &str| spans.iter().find(|span| span.name == name).expect(name);
    let (whole, write, apply) = (named(wanted[0]), named("write"), named("apply"));
    assert_eq!((&*whole.program, &*write.program), ("scatter-gateway", "scatter-node"));
    assert_eq!(whole.parent, 0x00f0_67aa_0ba9_02b7_u64.to_be_bytes());
    let call = named("call node");
    assert_eq!((&call.parent, &write.parent, &apply.parent), (&whole.span, &call.span, &write.span));
    assert_eq!((call.kind, write.kind), (SpanKind::Client, SpanKind::Server));
    wait::until_true("the sent spans are counted", || http::metric(gateway, SENT).is_some_and(|sent| sent > 0));
    assert_eq!(http::metric(gateway, DROPPED), Some(0));
}

/// Makes a gateway trace every request and export the spans to a collector that accepts none. Checks that the gateway
/// drops the spans and keeps serving.
fn expect_dropped_spans(to: SocketAddr) {
    let mut cluster = Cluster::start(1);
    let gateway = cluster.prepare_gateway();
    enable_export(gateway, to);
    gateway.set("trace.sample", "1");
    gateway.start();
    gateway.wait_ready();
    let address = gateway.http;
    wait::until_true("the dropped spans are counted", || {
        // Requests keep succeeding while the export fails.
        put_with_retries(address, "a", b"value");
        assert!(get_with_retries(address, "a").is_some());
        http::metric(address, DROPPED).is_some_and(|dropped| dropped > 0)
    });
    assert_eq!(http::metric(address, SENT), Some(0));
    let gateway = cluster.gateway.as_mut().expect("the server was started");
    assert_eq!(gateway.terminate().code(), Some(0), "the exporter must not block shutdown");
    assert_eq!(gateway.output().matches("span export failed").count(), 1, "{}", gateway.output());
}

#[test]
fn unresponsive_collector_does_not_block_requests() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    expect_dropped_spans(silent.local_addr().expect("bound"));
}

#[test]
fn absent_collector_does_not_block_requests() {
    // Reserve a port without listening on it, so that connections are refused.
    let port = scatter_e2e::ports::reserve().expect("a free port");
    expect_dropped_spans(port.address);
}

#[test]
fn request_id_appears_in_replies_and_logs() {
    let mut cluster = Cluster::prepare(3, &[("log.format", "json"), ("log.level", "info,request=debug")]);
    cluster.start_nodes();
    cluster.wait_ready();
    let gateway = cluster.start_gateway();
    put_with_retries(gateway, "a", b"value");
    let get_with_id = |to, path: &str, id: &str| {
        Request::new("GET", path).with_headers(&[&format!("X-Request-Id: {id}")]).call(to).expect("a reply")
    };
    for address in [gateway, cluster.nodes[0].http] {
        let missing = get_with_id(address, "/v1/kv/none", "mine-1");
        assert_eq!((missing.status, missing.header("x-request-id")), (404, Some("mine-1")));
        assert_eq!(missing.json()["request_id"], "mine-1");
        for path in ["/v1/kv/a", "/livez", "/nothing"] {
            let replaced = get_with_id(address, path, "not good");
            let id = replaced.header("x-request-id").expect("an id").to_owned();
            assert!(id.len() == 32 && id.bytes().all(|digit| digit.is_ascii_hexdigit()), "{path}: {id}");
            assert_eq!(replaced.json()["request_id"].as_str().unwrap_or(&id), id);
        }
    }
    assert_eq!(get_with_id(gateway, "/v1/kv/a", "mine-2").status, 200);
    let logged = |node: &Member| {
        let log = node.output();
        let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.any(|line| line["request_id"] == "mine-2" && line["answer"] == "value")
    };
    wait::until_true("the serving node logs the request ID", || cluster.nodes.iter().any(logged));
}

#[test]
fn scatterctl_trace_reports_step_times() {
    let mut cluster = Cluster::start(3);
    let gateway = cluster.start_gateway();
    let leader = cluster.nodes[cluster.leader()].id();
    let run = |line: &[&str], to: SocketAddr| {
        let gateway = format!("http://{to}");
        let run = Command::new(programs::path("scatterctl")).args(line).args(["--gateway", &gateway]).output();
        let run = run.expect("the program starts");
        assert!(run.status.success(), "{run:?}");
        run
    };
    let json = |line: &[&str], to| -> Value { serde_json::from_slice(&run(line, to).stdout).expect("a document") };
    for to in [gateway, cluster.nodes[0].http] {
        // Warm up: a server's first write may need an extra attempt to learn the group's revision.
        put_with_retries(to, "a", b"value");
        let put = json(&["put", "a", "b", "--trace", "-o", "json"], to);
        let trace = &put["trace"];
        assert_eq!((&trace["node"], &trace["attempts"]), (&Value::from(&*leader), &Value::from(1)), "{put}");
        let steps = trace["steps"].as_array().expect("steps");
        let took = |name: &str| steps.iter().find(|step| step["step"] == name).and_then(|step| step["ms"].as_f64());
        // Check the sum of the trace steps `sync` (the leader's fsync) and `agree` (the remaining wait for a quorum),
        // because `agree` can be zero if the leader's own fsync finishes last.
        let commit_ms = took("sync").zip(took("agree")).map(|(sync, agree)| sync + agree);
        assert!(commit_ms.is_some_and(|took| took > 0.0), "{put}");
        let sum: f64 = steps.iter().filter_map(|step| step["ms"].as_f64()).sum();
        let whole = trace["ms"].as_f64().expect("the total time");
        assert!((sum - whole).abs() < 0.1, "{sum} of {whole}: {put}");
    }
    let get = run(&["get", "a", "--trace"], gateway);
    assert_eq!(get.stdout, b"b", "--trace must not change standard output");
    let report = String::from_utf8(get.stderr).expect("UTF-8");
    assert!(report.contains(&format!("node {leader}")) && report.contains("\ntotal "), "{report}");
}
