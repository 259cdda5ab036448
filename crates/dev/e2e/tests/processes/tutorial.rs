//! Runs the `console` blocks of the README, the tutorials and some guides against a `scatterctl dev` cluster.
//!
//! In a block, `$ ` starts a command and `# ` starts a comment. The other lines are the expected output, which is
//! compared word by word. `...` matches any words, and a timestamp or backup name matches any other. An example ID or
//! version is bound to the real value where it first appears, and stands for that value in later commands and output.
//! A command continues on the next line after a backslash and within single quotes. One that ends with `# repeat ...`
//! is repeated until its output matches, and an `export` applies to all later commands.

use scatter_e2e::ports::{self, Port};
use scatter_e2e::process::Process;
use scatter_e2e::{programs, wait};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Output};
use tempfile::TempDir;

const GATEWAY_PORT: u16 = 8080;
const ADMIN_PORT: u16 = 8081;

/// The number of nodes at the end of the tutorial.
const MAX_NODES: u16 = 6;

/// The exit codes with which `scatterctl` reports that it changed nothing: unavailable and conflict.
const RETRYABLE_EXIT_CODES: [i32; 2] = [6, 7];

/// Maps the example IDs and versions in a documentation page to the values that the running cluster returned.
type Bindings = BTreeMap<String, String>;

/// A command and its documented output.
struct Step {
    command: String,
    expected: String,
}

impl Step {
    fn is_continued(&self) -> bool {
        self.command.ends_with('\\') || self.command.matches('\'').count() % 2 == 1
    }

    /// Returns true if the command only read, failed without any effect, or is meant to be repeated.
    fn can_retry(&self, output: &Output) -> bool {
        match words(&self.command).as_slice() {
            ["curl", arguments @ ..] => !arguments.contains(&"-X") && !arguments.contains(&"--json"),
            ["scatterctl", "get" | "scan" | "lookup" | "ring" | "nodes" | "usage", ..] | ["grep", ..] => true,
            _ if self.command.contains(" # repeat ") => true,
            _ => output.status.code().is_some_and(|code| RETRYABLE_EXIT_CODES.contains(&code)),
        }
    }
}

fn parse_steps(page: &str) -> Vec<Step> {
    let mut steps = Vec::<Step>::new();
    for block in page.split("```console\n").skip(1) {
        for line in block.lines().take_while(|line| *line != "```").filter(|line| !line.starts_with("# ")) {
            if let Some(step) = steps.last_mut().filter(|step| step.is_continued()) {
                step.command.extend(["\n", line]);
            } else if let Some(command) = line.strip_prefix("$ ") {
                steps.push(Step { command: command.to_owned(), expected: String::new() });
            } else {
                steps.last_mut().expect("a command before the output").expected.extend([line, "\n"]);
            }
        }
    }
    assert!(!steps.is_empty(), "the page has no commands");
    steps
}

/// Splits text at whitespace and JSON punctuation. Colons within a word, as in a timestamp, are kept.
fn words(text: &str) -> Vec<&str> {
    let pieces = text.split_whitespace().flat_map(|word| word.split(['"', ',', '{', '}']));
    pieces.map(|word| word.trim_start_matches(':')).filter(|word| !word.is_empty()).collect()
}

fn is_id_or_version(word: &str) -> bool {
    word.len() == 16 && word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_timestamp(word: &str) -> bool {
    word.replace(|letter: char| letter.is_ascii_digit(), "0") == "0000-00-00T00:00:00Z"
}

fn has_backup_name(word: &str) -> bool {
    word.replace(|letter: char| letter.is_ascii_hexdigit(), "0").contains("00000000T000000.000Z-00000000")
}

/// If `actual` matches `expected`, returns `bindings` together with any new mappings from example IDs and versions to
/// real values.
fn match_words(expected: &[&str], actual: &[&str], mut bindings: Bindings) -> Option<Bindings> {
    let Some((&example, expected)) = expected.split_first() else { return actual.is_empty().then_some(bindings) };
    if example == "..." {
        return (0..=actual.len()).find_map(|skipped| match_words(expected, &actual[skipped..], bindings.clone()));
    }
    let (&real, actual) = actual.split_first()?;
    let is_match = if is_id_or_version(example) && is_id_or_version(real) {
        bindings.entry(example.to_owned()).or_insert_with(|| real.to_owned()).as_str() == real
    } else {
        example == real || [is_timestamp, has_backup_name].iter().any(|varies| varies(example) && varies(real))
    };
    if is_match { match_words(expected, actual, bindings) } else { None }
}

fn default_ports() -> impl Iterator<Item = u16> {
    (1..=MAX_NODES).flat_map(|node| [7000 + node, 7100 + node]).chain([GATEWAY_PORT, ADMIN_PORT])
}

/// Returns a shell command that runs in `dir`, without the developer's proxies, logins and Scatter settings.
fn shell(dir: &Path, script: &str) -> Command {
    let mut path = programs::path("scatterctl").parent().expect("the program directory").as_os_str().to_owned();
    path.push(":");
    path.push(std::env::var_os("PATH").expect("PATH is set"));
    let mut command = Command::new("sh");
    command.args(["-c", script]).current_dir(dir).env_clear().env("PATH", path).env("HOME", dir);
    command
}

fn read_log(dir: &Path) -> String {
    std::fs::read_to_string(dir.join("dev.log")).unwrap_or_default()
}

/// A running `scatterctl dev` cluster, which stops when dropped.
struct DevCluster {
    supervisor: Process,
    dir: TempDir,
    offset: u16,
    /// The page's `export` commands so far.
    exports: String,
    _locks: Vec<Port>,
}

impl DevCluster {
    fn start(options: &str) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (offset, locks) = ports::reserve_shifted(&Vec::from_iter(default_ports())).expect("free ports");
        let mut command = shell(dir.path(), &format!("exec scatterctl dev --ports {offset} {options}"));
        // On a slow host, the test's polling could otherwise make the nodes busy and trigger an automatic split.
        command.env("SCATTER_NODE__CPU_MILLICORES", "64000").env("SCATTER_POLICY__SPLIT", "false");
        let supervisor = Process::start("scatterctl dev", command, &dir.path().join("dev.log"));
        let cluster = Self { supervisor, dir, offset, exports: String::new(), _locks: locks };
        wait::until_true("the cluster is ready", || read_log(cluster.dir.path()).contains("\nScatter is ready"));
        cluster
    }

    fn address(&self, default_port: u16) -> String {
        format!("127.0.0.1:{}", default_port + self.offset)
    }

    /// Replaces the default ports in `page` with the ports of this cluster.
    fn with_real_ports(&self, page: &str) -> String {
        let page = page.replace("$ scatterctl dev ", &format!("$ scatterctl dev --ports {} ", self.offset));
        default_ports().fold(page, |page, port| page.replace(&format!("127.0.0.1:{port}"), &self.address(port)))
    }

    /// Runs a command with standard error merged into standard output, and without curl's progress meter.
    fn run(&self, command: &str) -> Output {
        shell(self.dir.path(), &format!("exec 2>&1; curl() {{ command curl -sS \"$@\"; }}; {}{command}", self.exports))
            .env("SCATTER_GATEWAY", self.address(GATEWAY_PORT))
            .env("SCATTER_ADMIN", self.address(ADMIN_PORT))
            .output()
            .expect("the shell starts")
    }

    /// Runs a step's command until its output matches the documentation page. Returns `bindings` together with any new
    /// mappings from example IDs and versions to real values.
    fn check(&self, step: &Step, bindings: &Bindings) -> Bindings {
        let command = bindings.iter().fold(step.command.clone(), |text, (example, real)| text.replace(example, real));
        let goal = format!("`{command}` prints:\n{}", step.expected);
        let mut last_printed = None;
        wait::until(&goal, || {
            let output = self.run(&command);
            let actual = String::from_utf8_lossy(&output.stdout).into_owned();
            let matched = match_words(&words(&step.expected), &words(&actual), bindings.clone());
            assert!(matched.is_some() || step.can_retry(&output), "the page says that {goal}but it printed:\n{actual}");
            if last_printed.as_ref() != Some(&actual) {
                eprintln!("$ {command}\n{actual}");
                last_printed = Some(actual);
            }
            matched
        })
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        // A failure in the backup guide can leave its follower running.
        self.run("test -e follow.pid && kill $(cat follow.pid)");
        // SIGTERM makes the supervisor stop every process, including a node that the tutorial restarted.
        self.supervisor.terminate();
        self.supervisor.wait();
        // The backup guide replaces the cluster, and leaves a second supervisor running.
        let pid_file = self.dir.path().join("data/run.pid");
        if pid_file.exists() && self.run("kill $(cat data/run.pid)").status.success() {
            wait::until_true("the second cluster stops", || !pid_file.exists());
        }
        eprintln!("{}", read_log(self.dir.path()));
    }
}

fn check_page(page: &str) {
    check_page_with("", page);
}

/// Checks a page on a cluster that was started with these `options` of `scatterctl dev`.
fn check_page_with(options: &str, page: &str) {
    for program in ["curl", "jq", "zstd"] {
        if page.contains(program) && Command::new(program).arg("--version").output().is_err() {
            return scatter_e2e::skip("the tutorial", &format!("{program} is not installed"));
        }
    }
    let mut cluster = DevCluster::start(options);
    let mut bindings = Bindings::new();
    for step in parse_steps(&cluster.with_real_ports(page)) {
        bindings = cluster.check(&step, &bindings);
        if step.command.starts_with("export ") {
            cluster.exports.extend([&step.command, "\n"]);
        }
    }
}

#[test]
fn readme_matches_real_output() {
    check_page(include_str!("../../../../../README.md"));
}

#[test]
fn first_cluster_matches_real_output() {
    check_page(include_str!("../../../../../docs/tutorial/first-cluster.md"));
}

#[test]
fn coming_from_etcd_matches_real_output() {
    check_page(include_str!("../../../../../docs/tutorial/coming-from-etcd.md"));
}

#[test]
fn transactions_guide_matches_real_output() {
    check_page(include_str!("../../../../../docs/how-to/transactions.md"));
}

#[test]
fn clients_guide_matches_real_output() {
    check_page(include_str!("../../../../../docs/how-to/clients.md"));
}

#[test]
fn backup_guide_matches_real_output() {
    check_page(include_str!("../../../../../docs/how-to/backup.md"));
}

#[test]
fn share_guide_matches_real_output() {
    check_page_with("--secure", include_str!("../../../../../docs/how-to/share.md"));
}

#[test]
fn comparison_detects_drift() {
    let is_match =
        |expected: &str, actual: &str| match_words(&words(expected), &words(actual), Bindings::new()).is_some();
    assert!(is_match("group 00000000000000aa ... ok", "group  00000000000000bb is now\nok"));
    assert!(is_match(r#"{"version":1000000000000001, ...}"#, r#"{"version":1000000000000002,"failed":0}"#));
    assert!(!is_match(r#"[{"number":70}]"#, r#"[{"number":71}]"#));
    assert!(!is_match("created", "replaced"));
    assert!(!is_match("created", "created twice"));
    assert!(!is_match("created ... ok", "created"));
    assert!(!is_match("", "error"));
    assert!(!is_match("00000000000000aa", "-"));
    assert!(!is_match("00000000000000aa 00000000000000aa", "00000000000000bb 00000000000000cc"));
}
