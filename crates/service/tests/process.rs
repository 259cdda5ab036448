//! Tests the exit codes, output and signal handling of a real process. The test binary starts a copy of itself with
//! `PROCESS_TEST_CHILD` set, and that copy acts as the program under test.

use scatter_service::http::{CommonHandler, HttpSettings, Routes, ServerMetrics, bind, serve};
use scatter_service::{InvalidSetting, LogSettings, Process, Program, Settings, TraceSettings, metrics, process};
use serde::Deserialize;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, ExitCode, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

const CHILD: &str = "PROCESS_TEST_CHILD";

/// The number of file descriptors that the child process keeps for uses other than HTTP connections. With an open file
/// limit of [`FILES`], the child then accepts [`CONNECTIONS`] connections.
const RESERVED_FILES: u64 = 200;
const FILES: u64 = 400;
const CONNECTIONS: usize = 168;

const PROGRAM: Program = Program { name: "scatter-child", about: "A test.", version: "4.5.6", flags: &[] };

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChildSettings {
    http: HttpSettings,
    log: LogSettings,
    trace: TraceSettings,
}

impl Settings for ChildSettings {
    const SAMPLE: &'static str = "";

    fn trace(&self) -> Option<&TraceSettings> {
        Some(&self.trace)
    }

    fn log(&self) -> &LogSettings {
        &self.log
    }

    fn http(&self) -> Option<&HttpSettings> {
        Some(&self.http)
    }

    fn drain(&self) -> Duration {
        self.http.shutdown_timeout()
    }

    fn check(&self) -> Result<(), InvalidSetting> {
        self.http.check()
    }
}

/// Stands for RocksDB's exit handler, which can block. Its exit code fails every test of a process that runs it.
extern "C" fn exit_handler() {
    // SAFETY: `_exit` may be called at any time.
    unsafe { libc::_exit(99) }
}

async fn child(settings: ChildSettings, process: Process) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    // SAFETY: the handler uses no data.
    assert_eq!(unsafe { libc::atexit(exit_handler) }, 0);
    let registry = metrics::registry();
    let server_metrics = ServerMetrics::register(&registry)?;
    let router = Routes::default().route(
        "/slow",
        scatter_auth::Permission::Public,
        axum::routing::get(async || {
            tokio::time::sleep(Duration::from_millis(300)).await;
            "slow"
        }),
    );
    let panics = axum::routing::get(async || {
        let thread = std::thread::Builder::new().name("unlucky".to_owned()).spawn(|| panic!("test panic"));
        format!("{}", thread.is_ok_and(|thread| thread.join().is_err()))
    });
    let router = router.route("/panic", scatter_auth::Permission::Public, panics);
    let common = CommonHandler::new(&process.program, registry, Arc::new(|| Ok(())), "{}", process.shutdown.clone());
    let listener = bind(&settings.http.listen, "http.listen").await?.with_reserved_files(RESERVED_FILES);
    let common = Arc::new(common.with_routes(router));
    serve(listener, &settings.http, server_metrics, common, process.shutdown).await;
    Ok(())
}

fn main() -> ExitCode {
    if std::env::var_os(CHILD).is_some() {
        return process::run(PROGRAM, Some("0123abcd"), child);
    }
    // nextest runs only what is listed here, and asks separately for ignored tests.
    if std::env::args().any(|argument| argument == "--list") {
        #[expect(clippy::print_stdout, reason = "the test runner reads the list")]
        if std::env::args().all(|argument| argument != "--ignored") {
            println!("process: test");
        }
        return ExitCode::SUCCESS;
    }
    // The names after `--exact` select tests, unless they are skipped.
    let has = |wanted: &str| std::env::args().any(|argument| argument == wanted);
    if has("--exact") && has("process") == has("--skip") {
        return ExitCode::SUCCESS;
    }
    bad_settings_exit_with_2();
    prints_version_help_and_config();
    stdout_error_exits_with_1();
    check_flag_reports_health();
    port_in_use_exits_with_1();
    sigterm_drains_and_exits_with_0();
    second_signal_exits_with_1();
    json_log_format_is_valid();
    survives_shell_and_terminal_signals();
    panics_are_logged();
    connection_limit_reserves_file_descriptors();
    ExitCode::SUCCESS
}

fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("ulimit -n {FILES} && exec \"$0\" \"$@\"")]);
    command.arg(std::env::current_exe().expect("this program"));
    command.env(CHILD, "1").args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn run_to_exit(arguments: &[&str]) -> (Option<i32>, String, String) {
    let Output { status, stdout, stderr } = command(arguments).output().expect("started");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
    (status.code(), text(stdout), text(stderr))
}

fn bad_settings_exit_with_2() {
    for (set, parts) in [
        ("http.listen=nowhere", ["`http.listen`", "nowhere", "host and port"]),
        ("http.lissten=a:1", ["`http.lissten`", "a:1", "listen"]),
        ("http.drain_ms=soon", ["`http.drain_ms`", "soon", "SIGTERM"]),
    ] {
        let (code, stdout, stderr) = run_to_exit(&["--set", set]);
        assert_eq!((code, stdout.as_str()), (Some(2), ""), "{stderr}");
        assert!(parts.iter().all(|part| stderr.contains(part)), "{stderr}");
    }
}

fn prints_version_help_and_config() {
    assert_eq!(run_to_exit(&["--version"]), (Some(0), "scatter-child 4.5.6 (0123abcd)\n".to_owned(), String::new()));
    for (flag, part) in [("--help", "http.drain_ms"), ("--print-config", "drain_ms = 5000")] {
        let (code, stdout, stderr) = run_to_exit(&[flag]);
        assert!(code == Some(0) && stdout.contains(part) && stderr.is_empty(), "{code:?} {stdout} {stderr}");
    }
}

fn stdout_error_exits_with_1() {
    let full = std::fs::File::options().write(true).open("/dev/full").expect("a full device");
    let Output { status, stderr, .. } = command(&["--print-config"]).stdout(full).output().expect("started");
    let output = String::from_utf8(stderr).expect("text");
    assert_eq!((status.code(), output.contains("standard output")), (Some(1), true), "{output}");
}

fn check_flag_reports_health() {
    let (child, log, address) = start(&[]);
    let listen = format!("http.listen={address}");
    for probe in ["live", "ready"] {
        let output = format!("scatter-child at {address} is {probe}\n");
        assert_eq!(run_to_exit(&["--set", &listen, "--check", probe]), (Some(0), output, String::new()));
    }
    end(child, log);
    let output = format!("scatter-child at {address} (`http.listen`) is not live: connection refused\n");
    assert_eq!(run_to_exit(&["--set", &listen, "--check", "live"]), (Some(1), output, String::new()));
    // A server that never responds.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("bound");
    let listen = format!("http.listen={}", silent.local_addr().expect("an address"));
    let (code, output, _) = run_to_exit(&["--set", &listen, "--check", "live"]);
    assert!(code == Some(1) && output.contains("no answer within 5 s"), "{output}");
    assert_eq!(run_to_exit(&["--check", "well"]).0, Some(2));
}

fn port_in_use_exits_with_1() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("bound");
    let address = taken.local_addr().expect("an address").to_string();
    let (code, _, stderr) = run_to_exit(&["--set", &format!("http.listen={address}")]);
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains(&address) && stderr.contains("in use"), "{stderr}");
}

/// Starts the program on a free port. Returns the process, its log and its address.
fn start(arguments: &[&str]) -> (Child, BufReader<std::process::ChildStderr>, String) {
    let mut child = command(&[&["--set", "http.listen=127.0.0.1:0"], arguments].concat()).spawn().expect("started");
    let mut log = BufReader::new(child.stderr.take().expect("the child's log"));
    let (mut line, mut output) = (String::new(), String::new());
    while !line.contains("serving HTTP") {
        output += &line;
        line.clear();
        assert!(log.read_line(&mut line).expect("a line") > 0, "the program exited: {output}");
    }
    assert!(
        output.contains("`http.maximum_connections`; raise it"),
        "expected a warning about the open file limit: {output}"
    );
    let start = line.find("127.0.0.1:").expect("an address");
    let address = line[start..].chars().take_while(|it| it.is_ascii_digit() || ".:".contains(*it)).collect();
    (child, log, address)
}

fn terminate(child: &Child) {
    send(child, libc::SIGTERM);
}

fn send(child: &Child, signal: libc::c_int) {
    let id = i32::try_from(child.id()).expect("a process id");
    // SAFETY: the child has not been reaped, so its PID cannot have been reused.
    assert_eq!(unsafe { libc::kill(id, signal) }, 0);
}

fn get(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("connected");
    write!(stream, "GET {path} HTTP/1.1\r\nhost: t\r\nconnection: close\r\n\r\n").expect("sent");
    let mut reply = String::new();
    stream.read_to_string(&mut reply).expect("a reply");
    reply
}

/// Terminates the program and returns the rest of its log.
fn end(mut child: Child, mut log: BufReader<std::process::ChildStderr>) -> String {
    terminate(&child);
    let mut rest = String::new();
    log.read_to_string(&mut rest).expect("the child's log");
    assert_eq!(child.wait().expect("ended").code(), Some(0), "{rest}");
    rest
}

fn second_signal_exits_with_1() {
    let (mut child, mut log, _) = start(&["--set", "http.linger_ms=60000", "--set", "http.drain_ms=60000"]);
    for expected in ["a second signal exits immediately", "exiting on a second signal"] {
        terminate(&child);
        assert!(log.by_ref().lines().any(|line| line.expect("a line").contains(expected)), "{expected}");
    }
    assert_eq!(child.wait().expect("ended").code(), Some(1));
}

fn survives_shell_and_terminal_signals() {
    let (child, log, address) = start(&[]);
    for signal in [libc::SIGHUP, libc::SIGPIPE, libc::SIGUSR1, libc::SIGUSR2, libc::SIGTTOU, libc::SIGXFSZ] {
        send(&child, signal);
        assert!(get(&address, "/livez").ends_with("ok\n"), "after signal {signal}");
    }
    // The program keeps working after it is suspended and resumed.
    send(&child, libc::SIGTSTP);
    send(&child, libc::SIGCONT);
    assert!(get(&address, "/livez").ends_with("ok\n"));
    end(child, log);
}

fn panics_are_logged() {
    let (child, log, address) = start(&["--set", "log.level=off,scatter_service=info"]);
    assert!(get(&address, "/panic").ends_with("true"));
    let output = end(child, log);
    assert!(output.contains("thread 'unlucky' panicked at") && output.contains("test panic"), "{output}");
    let (child, log, address) = start(&["--set", "log.format=json"]);
    assert!(get(&address, "/panic").ends_with("true"));
    let output = end(child, log);
    let events = output.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
    let messages = events.filter_map(|event| Some(event["message"].as_str()?.to_owned()));
    assert!(
        messages.into_iter().any(|text| text.contains("'unlucky' panicked") && text.contains("test panic")),
        "{output}"
    );
}

fn connection_limit_reserves_file_descriptors() {
    let (child, log, address) = start(&[]);
    let mut early = TcpStream::connect(&address).expect("connected");
    let mut send_request = || {
        early.write_all(b"GET /livez HTTP/1.1\r\nhost: t\r\n\r\n").expect("sent");
        let (mut reply, mut piece) = (Vec::new(), [0; 512]);
        while !reply.ends_with(b"ok\n") {
            let count = early.read(&mut piece).expect("a reply");
            assert!(count > 0, "the connection was evicted");
            reply.extend_from_slice(&piece[..count]);
        }
    };
    send_request();
    let idle: Vec<_> = (0..CONNECTIONS + 100).map(|_| TcpStream::connect(&address).expect("connected")).collect();
    let metrics = get(&address, "/metrics");
    assert!(metrics.contains(&format!("\nscatter_http_connections {CONNECTIONS}\n")), "{metrics}");
    assert!(metrics.contains("ended_total{reason=\"made_room\"} 102\n"), "{metrics}");
    // The flood of silent connections has not evicted the client that sent a request earlier.
    send_request();
    drop(idle);
    let output = end(child, log);
    assert!(!output.contains("cannot accept"), "{output}");
}

fn sigterm_drains_and_exits_with_0() {
    let (mut child, mut log, address) = start(&[]);
    let mut stream = TcpStream::connect(&address).expect("connected");
    // Pipeline two requests, so that the second is in flight once the first is answered.
    stream.write_all(b"GET /livez HTTP/1.1\r\nhost: t\r\n\r\nGET /slow HTTP/1.1\r\nhost: t\r\n\r\n").expect("sent");
    let mut first = [0; 8];
    stream.read_exact(&mut first).expect("a reply");
    terminate(&child);
    let mut replies = String::new();
    stream.read_to_string(&mut replies).expect("the second reply");
    assert!(replies.ends_with("slow"), "{replies}");
    let mut rest = String::new();
    log.read_to_string(&mut rest).expect("the child's log");
    assert_eq!(child.wait().expect("ended").code(), Some(0), "{rest}");
    assert!(rest.contains("SIGTERM") && rest.contains("drained"), "{rest}");
}

fn json_log_format_is_valid() {
    let (mut child, mut log, _) = start(&["--set", "log.format=json"]);
    terminate(&child);
    let mut rest = String::new();
    log.read_to_string(&mut rest).expect("the child's log");
    assert_eq!(child.wait().expect("ended").code(), Some(0));
    for line in rest.lines() {
        serde_json::from_str::<serde_json::Value>(line).expect("JSON");
    }
    assert!(rest.contains("SIGTERM"), "{rest}");
}
