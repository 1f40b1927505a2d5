"""`./dev test --all` on a tiny suite in a repository of its own, with real pytest."""

import os
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.tiers import __main__ as runner
from tests.tiers import journal, verdict
from tests.tiers.checkout import git, head, imports_from
from tests.wait import NEVER_S, WAIT_S, until_blocking

ROOT = Path(__file__).parents[2]
WORKERS = ("-p", "xdist.plugin", "--numprocesses=1", "--dist=loadfile")
_RUN = """
import os, signal, sys
from pathlib import Path
from tests.tiers.resumable import run_all
from tests.tiers.shards import parse_shard
shard, since = parse_shard(os.environ["SHARD"]) if "SHARD" in os.environ else None, os.environ.get("SINCE")
signal.signal(signal.SIGINT, signal.default_int_handler)
scope = {"shard": shard, "since": since, "is_release": "RELEASE" in os.environ}
sys.exit(run_all({"only": sys.argv[1:]}, Path.cwd(), Path.cwd().parent / "reports", **scope))
"""
_TEST = """
import os, pathlib, signal, time, pytest
def test_it():
    with open("../ran", "a") as ran:
        ran.write("{name}")
    is_first = pathlib.Path("../ran").read_text().count("{name}") == 1
    {body}
"""
POWER_CUT = "if is_first: os.killpg(0, signal.SIGKILL)"


@dataclass(frozen=True)
class Suite:
    """Files with one test each. A test notes its letter when it runs."""

    root: Path

    def commit(self, **bodies: str) -> None:
        for name, body in bodies.items():
            (self.root / f"test_{name}.py").write_text(_TEST.format(name=name, body=body))
        git(self.root, "add", ".")
        git(self.root, "-c", "user.name=t", "-c", "user.email=t@example.org", "commit", "--allow-empty", "-m", "t")

    def start(self, *arguments: str, **variables: str) -> subprocess.Popen[str]:
        variables |= {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        return subprocess.Popen(
            [sys.executable, "-c", _RUN, *arguments],
            cwd=self.root,
            env=os.environ | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def run(self, *arguments: str, **variables: str) -> str:
        """Return the output. The exit status must agree with the verdict."""
        with self.start(*arguments, **variables) as process:
            told = process.communicate(timeout=WAIT_S)[0]
        assert (process.returncode == 0) == (f"{head(self.root)[:12]} PASSED" in told), told
        return told

    @property
    def ran(self) -> str:
        notes = self.root.parent / "ran"
        return notes.read_text() if notes.exists() else ""


@pytest.fixture
def suite(tmp_path: Path) -> Suite:
    root = tmp_path / "checkout"
    root.mkdir()
    git(root, "init")
    (root / ".gitignore").write_text("__pycache__\n.pytest_cache\n")
    (root / "pytest.ini").touch()
    return Suite(root)


@pytest.mark.slow
def test_it_continues_after_a_power_cut_and_a_failure_stays(suite: Suite) -> None:
    suite.commit(a="pass", b="assert not is_first", c=POWER_CUT, d="pass")
    suite.run()
    kept = suite.root.parent / "reports" / head(suite.root)
    with (kept / "only.jsonl").open("ab") as torn:
        torn.write(b'\n["result", "test_d.py::test_it", "pas\0\0\xff')
    for told in (suite.run(), suite.run()):
        assert told.endswith("FAILED: 3 passed, 1 failed, 0 skipped, 0 not run\n")
        assert "  failed: test_b.py::test_it\n  was interrupted: test_c.py::test_it\n" in told
    assert suite.ran == "abccd"
    assert "assert not is_first" in (kept / "failures.txt").read_text()


@pytest.mark.slow
def test_a_release_continues_and_its_verdict_does_not_stand_for_all_tests(suite: Suite) -> None:
    suite.commit(a="pass", b=POWER_CUT, c="assert False")
    named = ("test_a.py::test_it", "test_b.py::test_it")
    suite.run(*named, RELEASE="1")
    assert "PASSED in the release tests: 2 passed" in suite.run(*named, RELEASE="1")
    assert suite.run().endswith("FAILED: 2 passed, 1 failed, 0 skipped, 0 not run\n")
    assert suite.ran == "abbc"


@pytest.mark.slow
def test_the_journals_of_shards_are_merged_and_a_missing_share_runs(suite: Suite) -> None:
    suite.commit(a="pass", b="assert not is_first", c="pass")
    assert "PASSED in shard 1/4 only: 1 passed" in suite.run(*WORKERS, SHARD="1/4")
    assert "FAILED in shard 2/4 only: 0 passed, 1 failed" in suite.run(SHARD="2/4")
    assert "PASSED in shard 4/4 only: 0 passed" in suite.run(SHARD="4/4")
    assert suite.ran == "ab"
    assert suite.run().endswith("FAILED: 2 passed, 1 failed, 0 skipped, 0 not run\n")
    assert suite.ran == "abc"


@pytest.mark.slow
def test_after_a_fix_only_the_failed_the_changed_and_the_missing_run(suite: Suite) -> None:
    suite.commit(a="pass", b="assert not is_first", c="pass", d=POWER_CUT)
    first = head(suite.root)[:12]
    suite.run()
    assert "needs another commit" in suite.run(SINCE="HEAD")
    suite.commit(c="assert True")
    second = head(suite.root)[:12]
    told = suite.run(SINCE=first)
    assert told.endswith(f"PASSED: 4 passed, 0 failed, 0 skipped, 0 not run, 1 of the passed ran at {first}\n")
    (suite.root / "test_d.py").unlink()
    suite.commit()
    assert f"Use --since {second}" in suite.run(SINCE=first)
    assert "PASSED: 3 passed" in suite.run(SINCE=second)
    assert suite.ran == "abcdbcd"
    results = (suite.root.parent / "reports" / head(suite.root) / "results.txt").read_text()
    assert [line.split()[0] for line in results.splitlines()] == [first, second, second]
    (suite.root / "Cargo.lock").touch()
    suite.commit()
    assert "Cargo.lock has changed" in suite.run(SINCE="HEAD^")


@pytest.mark.slow
def test_results_count_only_for_their_commit(suite: Suite) -> None:
    suite.commit(a="pass")
    assert suite.run(PYTEST_ADDOPTS="-k nothing").endswith("PASSED: 1 passed, 0 failed, 0 skipped, 0 not run\n")
    for name in ("new.py", "pytest.ini"):
        (suite.root / name).write_text("# An edit.\n")
        assert suite.run().endswith(f" {name}\n")
        suite.commit()
    assert suite.ran == "a"
    suite.run()
    assert suite.ran == "aa"


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [(), WORKERS])
def test_an_edit_during_the_run_voids_what_ran_with_it(suite: Suite, arguments: tuple[str, ...]) -> None:
    """The edit leaves the same text, as one does that was taken back."""
    suite.commit(a="if is_first: os.utime('pytest.ini', (1, 1)); assert False", b="pass")
    assert "The checkout has changed" in suite.run(*arguments)
    assert "PASSED: 2 passed" in suite.run(*arguments)
    assert suite.ran.count("a") == 2


@pytest.mark.parametrize("option", ["--assume-unchanged", "--skip-worktree"])
def test_an_edit_that_git_overlooks_is_refused(suite: Suite, option: str) -> None:
    suite.commit(a="assert False")
    git(suite.root, "update-index", option, "test_a.py")
    (suite.root / "test_a.py").write_text("def test_it(): pass\n")
    assert suite.run().endswith("hidden by git update-index: test_a.py\n")


def test_a_package_of_another_checkout_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A copied checkout's virtual environment still points to the original."""
    for name in ("original", "copy"):
        (tmp_path / name / "flightmode").mkdir(parents=True)
        (tmp_path / name / "flightmode" / "__init__.py").touch()
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "original"))
    assert imports_from(tmp_path / "original", "flightmode")
    monkeypatch.setattr(runner, "ROOT", tmp_path / "copy")
    with pytest.raises(SystemExit, match="does not find flightmode"):
        runner.main(["--all"])


@pytest.mark.slow
def test_the_environment_does_not_switch_off_assertions(suite: Suite) -> None:
    suite.commit(a="exec('assert False')")
    assert "FAILED: 0 passed, 1 failed" in suite.run(PYTHONOPTIMIZE="1")


@pytest.mark.slow
def test_a_skipped_test_leaves_the_verdict_open_until_it_has_run(suite: Suite) -> None:
    suite.commit(a="pass", b="if is_first: pytest.skip('no etcd')")
    told = suite.run()
    assert "SKIPPED: test_b.py::test_it: no etcd" in told
    assert "INCOMPLETE: 1 passed, 0 failed, 1 skipped" in told
    assert "PASSED: 2 passed" in suite.run()
    assert suite.ran == "abb"


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [(), WORKERS])
@pytest.mark.parametrize(
    ("body", "line"),
    [
        ("if is_first: os._exit(0)", "failed: test_b.py::test_it"),
        ("pass\nimport no_such_module", "failed: test_b.py"),
        ("pass\npytest.skip('no module', allow_module_level=True)", "SKIPPED: test_b.py: no module"),
        ("pass\n@pytest.fixture(autouse=True)\ndef bad():\n    yield\n    1 / 0", "failed: test_b.py::test_it"),
    ],
    ids=["crash", "import", "skipped file", "teardown"],
)
def test_a_broken_file_is_named_and_the_others_run(
    suite: Suite, body: str, line: str, arguments: tuple[str, ...]
) -> None:
    suite.commit(a="pass", b=body, c="pass")
    for told in (suite.run(*arguments), suite.run(*arguments)):
        assert f"\n  {line}\n" in told
        assert "PASSED" not in told.splitlines()[-1]
    assert suite.ran.replace("b", "") == "ac"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("conftest", "words"),
    [
        ("def pytest_runtestloop(): return True", "INCOMPLETE: 0 passed, 0 failed, 0 skipped, 1 not run"),
        ("def pytest_collection_modifyitems(items): items.clear()", "INCOMPLETE: 0 passed"),
        ("def pytest_unconfigure(): 1 / 0", "failed: pytest itself"),
        ("import no_such_module", "failed: pytest itself"),
    ],
)
def test_a_broken_session_does_not_pass(suite: Suite, conftest: str, words: str) -> None:
    (suite.root / "conftest.py").write_text(conftest)
    suite.commit(a="pass")
    assert words in suite.run()


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [(), WORKERS])
@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_it_continues_after_a_signal(suite: Suite, how: signal.Signals, arguments: tuple[str, ...]) -> None:
    suite.commit(a="pass", b=f"if is_first: time.sleep({NEVER_S})", c="pass")
    kept = suite.root.parent / "reports" / head(suite.root) / "only.jsonl"
    with suite.start(*arguments) as first:
        try:
            until_blocking(lambda: (suite.ran, journal.read(kept).running), equals=("ab", {"test_b.py::test_it"}))
            if how == signal.SIGKILL:
                first.kill()
                assert "still holds" in suite.run(*arguments)
        finally:
            os.killpg(first.pid, how)
        first.communicate(timeout=WAIT_S)
    assert first.returncode != 0
    assert "PASSED: 3 passed" in suite.run(*arguments)
    assert suite.ran == "abbc"


def test_only_the_listed_reason_in_the_listed_file_excuses_a_skip() -> None:
    file, why = "tests/unit/fence/test_client.py", "root may open every socket"
    for test, reason, judged in ((file, why, "PASSED"), (file, "no etcd", "INCOMPLETE"), ("b.py", why, "INCOMPLETE")):
        results = {"a.py::test": journal.Entry("passed"), f"{test}::test": journal.Entry("skipped", reason)}
        part = journal.Progress(set(results), results, has_ended=True)
        assert verdict.judge({"first": part}) == judged
        assert verdict.judge({"first": part, "not begun": journal.Progress()}) == "INCOMPLETE"


def test_options_that_could_leave_out_tests_are_refused(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        runner.main(["--all", "-k", "status"])
    assert "take no options for pytest" in capsys.readouterr().err
