"""Neither the product nor its tests depend on the signal settings that they inherit."""

import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.wait import WAIT_S

ROOT = Path(__file__).parents[2]
HOSTILE = ("env", "--ignore-signal=HUP,INT,QUIT,TERM,CHLD,ALRM,USR2", "--block-signal")
REPORT = """
import signal, subprocess
print(signal.getsignal(signal.SIGINT) is signal.default_int_handler)
print(subprocess.run(["false"]).returncode, flush=True)
subprocess.run(["grep", "-E", "^Sig(Blk|Ign)", "/proc/self/status"])
"""
COMMAND = """
import contextlib, io
from flightmode.cli.main import run
with contextlib.suppress(SystemExit), contextlib.redirect_stdout(io.StringIO()):
    run(["--version"])
"""


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("start", "ignored"),
    [(COMMAND, {signal.SIGHUP}), ("import tests.conftest", set())],
    ids=["the product keeps only nohup", "the tests keep nothing"],
)
def test_children_get_default_signals_and_their_status_is_seen(start: str, ignored: set[int]) -> None:
    argv = ["env", "--default-signal", *HOSTILE, sys.executable, "-c", f"{start}\n{REPORT}"]
    said = subprocess.check_output(argv, cwd=ROOT, text=True, timeout=WAIT_S).split()
    assert said[:2] == ["True", "1"]
    blocked, found = int(said[3], 16), int(said[5], 16)
    assert blocked == 0
    assert {each for each in signal.valid_signals() if found >> (each - 1) & 1} == ignored


def test_every_entry_point_begins_with_the_reset() -> None:
    """A script that is sent to a host can't import it, and gets its settings from sshd.

    The last such block runs the program.  An earlier one only prepares its imports.
    """
    entry = re.compile(r'^if __name__ == "__main__":\n    (.*)', re.MULTILINE)
    lacking = [
        str(path.relative_to(ROOT))
        for path in (ROOT / "flightmode").rglob("*.py")
        if (first_lines := entry.findall(text := path.read_text()))
        and first_lines[-1] != "reset_signals()"
        and "\nfrom flightmode" in text
    ]
    # Its `run` is also the console script, so the reset is in there.
    assert lacking == ["flightmode/cli/main.py"]
