"""A failed test keeps its servers' logs and says where, whenever and wherever it fails."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.failure_logs import FOLDER

ROOT = Path(__file__).parents[2]
TESTS = """
import shutil, tempfile
from contextlib import contextmanager
from pathlib import Path
import pytest
from tests.failure_logs import keep_logs

@contextmanager
def cluster(says):
    home = Path(tempfile.mkdtemp(dir="."))
    try:
        with keep_logs(home):
            (home / "ams").mkdir()
            (home / "ams" / "agent.log").write_text(says)
            (home / "ams" / "node.key").write_text("a secret")
            yield
    finally:
        shutil.rmtree(home)

@pytest.fixture
def stillborn():
    with cluster("of the set-up"):
        raise RuntimeError
    yield

@pytest.fixture
def undying():
    with cluster("of the teardown"):
        yield
        raise RuntimeError

@pytest.fixture(scope="module")
def shared():
    with cluster("of the shared one"):
        yield

def test_passes():
    with cluster("of a test that passed"):
        assert True

def test_inside():
    with cluster("of its own"):
        assert False

def test_afterwards():
    with cluster("of one that is gone"):
        assert True
    assert False

def test_setup(stillborn): ...

def test_teardown(undying): ...

def test_first_user(shared): ...

def test_second_user(shared):
    assert False
"""


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, str]:
    """Run `TESTS` in a separate pytest, and return its directory and output."""
    home = tmp_path_factory.mktemp("failures")
    (home / "test_them.py").write_text(TESTS)
    (home / "pytest.ini").touch()
    environment = {"PATH": os.environ["PATH"], "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    ran = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "tests.failure_logs"],
        cwd=home,
        env=environment | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "3 failed, 3 passed, 2 errors" in ran.stdout, ran.stdout + ran.stderr
    return home, ran.stdout


@pytest.mark.parametrize(
    ("test", "says"),
    [
        ("test_inside", "of its own"),
        ("test_afterwards", "of one that is gone"),
        ("test_setup", "of the set-up"),
        ("test_teardown", "of the teardown"),
        ("test_second_user", "of the shared one"),
    ],
)
def test_the_report_names_a_folder_with_just_the_logs_of_that_test(run: tuple[Path, str], test: str, says: str) -> None:
    (kept,) = re.findall(rf"^kept in (\S+-{test}-\w+)$", run[1], re.MULTILINE)
    files = [path for path in Path(kept).rglob("*") if path.is_file()]
    assert [(path.name, path.read_text()) for path in files] == [("agent.log", says)]


def test_a_test_that_passes_keeps_nothing(run: tuple[Path, str]) -> None:
    assert len(list((run[0] / FOLDER).iterdir())) == 5
