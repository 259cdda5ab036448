use super::*;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

#[test]
fn values_round_trip_and_torn_values_are_detected() {
    for (value, bytes) in [(1, 1), (17, 100), (u64::MAX, 100)] {
        let body = body_of(value, bytes);
        assert_eq!(value_of(&body, bytes), Some(value));
        assert!(body.len() >= bytes);
        assert_eq!(value_of(&body[1..], bytes), None);
    }
    let mut torn = body_of(12, 50);
    torn.splice(20..50, body_of(13, 50).split_off(20));
    assert_eq!(value_of(&torn, 50), None);
}

#[test]
fn guards_map_to_conditional_headers() {
    assert_eq!(condition(Guard::Always), None);
    assert_eq!(condition(Guard::VersionIs(7)).as_deref(), Some("If-Match: \"7\""));
    assert_eq!(condition(Guard::Absent).as_deref(), Some("If-None-Match: *"));
}

/// A consistency bug of the mock store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    None,
    /// Some reads return the previous value.
    StaleReads,
    /// Some writes are acknowledged but not applied.
    LostWrites,
    /// Some writes are applied but reported as not applied.
    AppliedButRejected,
    /// Some write conditions are ignored.
    LostUpdates,
}

/// The fault affects one in this many requests.
const FAULT_INTERVAL: u64 = 40;

/// A mock HTTP store with one thread per connection.
struct Store {
    fault: Fault,
    requests: u64,
    last_version: u64,
    /// Current version and value of each key. `before` holds the previous version and value.
    now: BTreeMap<String, (u64, Vec<u8>)>,
    before: BTreeMap<String, (u64, Vec<u8>)>,
}

impl Store {
    /// Starts the store in the background and returns its address.
    fn serve(fault: Fault) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let (now, before) = (BTreeMap::new(), BTreeMap::new());
        let store = Arc::new(Mutex::new(Self { fault, requests: 0, last_version: 0, now, before }));
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let (stream, store) = (stream.expect("a connection"), store.clone());
                std::thread::spawn(move || while answer(&stream, &store).is_some() {});
            }
        });
        address
    }

    /// Handles one request. Returns the status, the version and the body.
    fn reply(&mut self, method: &str, key: &str, condition: &str, body: Vec<u8>) -> (u16, Option<u64>, Vec<u8>) {
        self.requests += 1;
        let has_fault = |fault| self.fault == fault && self.requests.is_multiple_of(FAULT_INTERVAL);
        let current = self.now.get(key).map(|(version, _)| *version);
        if method == "GET" {
            let shown = if has_fault(Fault::StaleReads) { &self.before } else { &self.now };
            return match shown.get(key) {
                Some((version, value)) => (200, Some(*version), value.clone()),
                None => (404, None, Vec::new()),
            };
        }
        let holds = match condition.split_once(": ") {
            None => true,
            Some(("If-None-Match", _)) => current.is_none(),
            Some((_, "*")) => current.is_some(),
            Some((_, version)) => current.is_some_and(|current| format!("\"{current}\"") == version),
        };
        if !holds && !has_fault(Fault::LostUpdates) {
            return (412, current, Vec::new());
        }
        let (lost, rejected) = (has_fault(Fault::LostWrites), has_fault(Fault::AppliedButRejected));
        self.last_version += 1;
        let version = self.last_version;
        if !lost {
            let old = if method == "PUT" { self.now.insert(key.into(), (version, body)) } else { self.now.remove(key) };
            old.and_then(|old| self.before.insert(key.into(), old));
        }
        match (method, current) {
            _ if rejected => (503, None, br#"{"outcome":"not_applied"}"#.to_vec()),
            ("PUT", Some(_)) => (200, Some(version), Vec::new()),
            ("PUT", None) => (201, Some(version), Vec::new()),
            (_, Some(_)) => (204, None, Vec::new()),
            (_, None) => (404, None, Vec::new()),
        }
    }
}

/// Serves one request. Returns `None` if the connection is closed.
fn answer(mut stream: &TcpStream, store: &Mutex<Store>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    let mut head: Vec<String> = Vec::new();
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line).ok()? == 0 {
            return None;
        }
        match line.trim_end() {
            "" => break,
            line => head.push(line.to_owned()),
        }
    }
    let length = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok())?;
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    let mut words = head[0].split(' ');
    let (method, key) = (words.next()?, words.next()?);
    let condition = head.iter().find(|line| line.starts_with("If-")).map_or("", String::as_str);
    let (status, version, body) = store.lock().ok()?.reply(method, key, condition, body);
    let tag = version.map_or(String::new(), |version| format!("ETag: \"{version}\"\r\n"));
    let mut reply = format!("HTTP/1.1 {status} X\r\n{tag}Content-Length: {}\r\n\r\n", body.len()).into_bytes();
    reply.extend(body);
    stream.write_all(&reply).ok()
}

/// Runs clients against a store with the given fault, and returns the results of the checks.
fn run_against(fault: Fault) -> crate::histories::CheckResults {
    let shared = Shared {
        histories: Histories::new(4, 100, 3),
        timeline: Timeline::new(Duration::from_secs(10)),
        stop: AtomicBool::new(false),
        gateways: vec![Store::serve(fault)],
        prefix: "churn".to_owned(),
        timeout: None,
        travel_time: Duration::ZERO,
        value_bytes: 20,
        pace: Duration::from_micros(1),
        unexpected: Mutex::default(),
        last_failure: Mutex::default(),
    };
    let mut random = Random::new(1);
    std::thread::scope(|scope| {
        for number in 0..4 {
            let (shared, random) = (&shared, random.fork());
            scope.spawn(move || Client::new(number, shared, random).run());
        }
        let began = Instant::now();
        // Not every history exposes the fault, so run until a violation is found.
        let enough = |results: &crate::histories::CheckResults| {
            results.keys >= 12 && (fault == Fault::None || results.violated > 0)
        };
        while !enough(&shared.histories.checks()) && began.elapsed() < Duration::from_secs(30) {
            std::thread::sleep(Duration::from_millis(5));
        }
        shared.stop.store(true, Ordering::Relaxed);
    });
    assert_eq!(*shared.unexpected.lock().expect("the lock is not poisoned"), [""; 0]);
    shared.histories.checks()
}

#[test]
fn correct_store_has_no_violations() {
    let results = run_against(Fault::None);
    assert!(results.keys >= 12, "{results:?}");
    assert_eq!(results.violated, 0, "{:?}", results.violations);
}

#[test]
fn every_store_fault_is_detected() {
    for fault in [Fault::StaleReads, Fault::LostWrites, Fault::AppliedButRejected, Fault::LostUpdates] {
        let results = run_against(fault);
        assert!(results.violated > 0, "{fault:?}: {} histories checked", results.keys);
    }
}
