"""Tests the CI runner, with stub commands as steps."""

import re
import subprocess
import tomllib
from pathlib import Path

import pytest

TOP = Path(__file__).resolve().parents[2]


@pytest.fixture(autouse=True)
def cache(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SCATTER_CACHE", str(tmp_path_factory.mktemp("cache")))
    monkeypatch.delenv("CI_BUDGET_MINUTES", raising=False)
    monkeypatch.delenv("CI_LIMIT_MINUTES", raising=False)


def define(*steps: str) -> None:
    Path(".ci/steps.toml").write_text("\n".join(steps))


def ci(*arguments: str, code: int = 0) -> str:
    done = subprocess.run(["bash", ".ci/run", *arguments], capture_output=True, text=True, check=False, timeout=120)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def results(output: str) -> dict[str, str]:
    table = output.split("CPU  result\n")[1].split("==")[0]
    return dict(re.findall(r"^(\w+) [ \d]+(.+)$", table, re.MULTILINE))


def test_steps_run_side_by_side_unless_they_share_a_lock() -> None:
    define(
        'pipe = {run = "mkfifo pipe"}',
        'reader = {run = "cat pipe", needs = ["pipe"], locks = ["x"], timeout = 60}',
        'later = {run = "true", needs = ["pipe"], locks = ["x"]}',
        'writer = {run = "chrt -p $$ >pipe", needs = ["pipe"], locks = ["y"], idle = true, timeout = 60}',
    )
    output = ci()
    assert output.index("reader: passed") < output.index("started later")
    assert "SCHED_IDLE" in output


def test_a_failure_blocks_only_the_steps_that_need_it() -> None:
    define(
        'bad = {run = "echo the cause; false | cat; true", locks = ["x"]}',
        'blocked = {run = "true", needs = ["bad"]}',
        'tests = {run = "echo noise; echo all well", locks = ["x"], closing_lines = 1}',
    )
    output = ci(code=1)
    assert results(output) == {"bad": "FAILED: exit code 1", "blocked": "not run: needs bad", "tests": "passed"}
    closing = r"==\nall well\n== ci: closing lines of bad ==\nthe cause\n"
    assert re.search(closing + r"ci: FAILED \(bad, blocked\) in \d+ s; not run: blocked\n$", output)


def test_the_summary_repeats_the_first_panic_of_a_failed_step() -> None:
    Path("log").write_text("noise\nthread 't' panicked at a.rs:1:1:\nthe cause\n" + "later\n" * 100)
    define('good.run = "cat log"', 'bad = {run = "cat log; false", closing_lines = 1}')
    summary = ci(code=1).split("CPU  result\n")[1]
    assert "== ci: first panic of bad ==\nthread 't' panicked at a.rs:1:1:\nthe cause\n" in summary
    assert "panic of good" not in summary


def test_named_steps_run_with_their_needs() -> None:
    define('a.run = "true"', 'b = {run = "true", needs = ["a"]}', 'c = {run = "true", needs = ["b"]}', 'd.run = "true"')
    assert list(results(ci("c"))) == ["a", "b", "c"]
    assert "there is no step e" in ci("e", code=2)


@pytest.mark.parametrize("change", ["echo 1 >in/a", "touch in/c", "rm in/a", "mv in/a in/aa", "chmod +x in/a"])
def test_a_long_step_runs_when_its_inputs_change(change: str) -> None:
    define('long = {run = "true", inputs = ["in"]}')
    subprocess.run("mkdir in && touch in/a in/b", shell=True, check=True)
    assert results(ci()) == {"long": "passed"}
    subprocess.run("git add in && touch unrelated", shell=True, check=True)
    assert results(ci())["long"].startswith("skipped: inputs unchanged")
    subprocess.run(change, shell=True, check=True)
    assert results(ci()) == {"long": "passed"}


@pytest.mark.parametrize("force", ["--all", "long"])
def test_a_failure_cancels_the_earlier_pass(force: str) -> None:
    define('long = {run = "mkdir once", inputs = ["Cargo.toml"]}')
    ci()
    ci(force, code=1)
    ci(code=1)


def test_a_step_that_cannot_run_here_is_not_recorded() -> None:
    define('long = {run = "true", inputs = ["Cargo.toml"], requires = "test -e engine"}')
    assert results(ci()) == {"long": "not run: requires `test -e engine`"}
    ci("--all", code=1)
    Path("engine").touch()
    assert results(ci()) == {"long": "passed"}


def test_the_verdict_names_omitted_steps_and_the_commit_of_their_last_pass() -> None:
    define('long = {run = "true", inputs = ["Cargo.toml"]}', 'engine = {run = "true", requires = "false"}')
    commit = "git add -A && git -c user.name=test -c user.email=test@localhost commit -q -m test"
    passed_at = subprocess.check_output(f"{commit} && git log --format=%h", shell=True, text=True).strip()
    assert ci().endswith(" s; not run: engine\n")
    subprocess.run(commit, shell=True, check=True)
    output = ci()
    assert f"passed at {passed_at} of " in results(output)["long"]
    assert output.endswith(" s; not run: engine; skipped: long\n")


def test_a_pass_counts_only_on_its_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    define('long = {run = "true", inputs = ["Cargo.toml"]}')
    ci()
    monkeypatch.setenv("SCATTER_CACHE", "another-cache")
    assert results(ci()) == {"long": "passed"}


def test_every_long_step_depends_on_the_programs_and_has_a_duration() -> None:
    long = [step for step in tomllib.loads((TOP / ".ci/steps.toml").read_text()).values() if "inputs" in step]
    assert long
    for step in long:
        programs = {"Cargo.toml", "Cargo.lock", ".cargo", "crates", "Makefile", "scripts", "javascript/src"}
        assert programs <= set(step["inputs"])
        assert step["minutes"] > 0


def test_long_steps_start_last_and_in_order() -> None:
    long = '{run = "true", inputs = ["Cargo.toml"], locks = ["x"]}'
    define('a.run = "true"', 'b = {run = "true", needs = ["a"]}', f"first = {long}", f"second = {long}")
    events = re.findall(r"ci: (started \w+|b: passed)", ci())
    assert events == ["started a", "started b", "b: passed", "started first", "started second"]


def test_a_long_step_that_does_not_fit_is_neither_run_nor_recorded(monkeypatch: pytest.MonkeyPatch) -> None:
    define(
        'huge = {run = "true", inputs = ["Cargo.toml"], minutes = 76}',
        'small = {run = "true", inputs = ["Cargo.toml"], minutes = 60}',
    )
    output = ci()
    assert results(output) == {"huge": "not run: its 76 minutes do not fit into the time budget", "small": "passed"}
    assert output.endswith(" s; not run: huge\n")
    monkeypatch.setenv("CI_BUDGET_MINUTES", "90")
    assert results(ci())["huge"] == "passed"
    monkeypatch.setenv("CI_BUDGET_MINUTES", "soon")
    assert "must be a number" in ci(code=2)


@pytest.mark.parametrize("force", ["--all", "long"])
def test_the_budget_binds_only_the_long_steps_of_a_plain_run(force: str, monkeypatch: pytest.MonkeyPatch) -> None:
    define('short.run = "true"', 'long = {run = "true", inputs = ["Cargo.toml"], minutes = 1}')
    monkeypatch.setenv("CI_BUDGET_MINUTES", "0")
    output = ci()
    assert results(output)["short"] == "passed"
    assert output.endswith(" s; not run: long\n")
    assert results(ci(force))["long"] == "passed"


def test_the_time_limit_spares_essential_steps_and_hides_no_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    define(
        'slow = {run = "exec sleep 100", locks = ["x"]}',
        'waiting = {run = "true", locks = ["x"]}',
        'needed = {run = "false", locks = ["x"], essential = true}',
    )
    monkeypatch.setenv("CI_LIMIT_MINUTES", "0.01")
    output = ci(code=1)
    late = "not run: the time limit has passed"
    assert results(output) == {"slow": late, "waiting": late, "needed": "FAILED: exit code 1"}
    assert "ci: FAILED (needed)" in output
    assert output.endswith(" s; not run: slow, waiting\n")
    monkeypatch.setenv("CI_LIMIT_MINUTES", "0")
    assert results(ci("waiting")) == {"waiting": "passed"}


def test_mistakes_in_the_steps_are_errors() -> None:
    define('a = {run = "true", inputs = ["renamed"]}')
    assert "matches no file" in ci(code=2)
    define('a = {run = "true", needs = ["a"]}')
    assert "not an earlier step" in ci(code=2)


def test_a_stuck_step_times_out() -> None:
    define('stuck = {run = "exec sleep 100", timeout = 0.1}')
    assert results(ci(code=1)) == {"stuck": "FAILED: timed out"}


def test_an_interrupted_run_lets_steps_clean_up() -> None:
    script = "trap 'touch cleaned; exit' TERM; kill $PPID; while true; do sleep 0.1 || true; done"
    define(f'a = {{run = "{script}", locks = ["x"]}}', 'b = {run = "true", locks = ["x"]}')
    assert results(ci(code=1)) == {"a": "FAILED: interrupted", "b": "not run: interrupted"}
    assert Path("cleaned").exists()
