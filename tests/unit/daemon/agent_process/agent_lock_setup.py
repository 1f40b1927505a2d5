"""The setup that `test_agent_lock.py` shares with other tests."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

OTHER = """
import signal, sys, time
from pathlib import Path
from flightmode.daemon.agent_process.agent_lock import AgentLock
turn = AgentLock(Path(sys.argv[1]))
print(*(getattr(turn, name)() for name in sys.argv[2:]), flush=True)
signal.pause()
"""


@contextmanager
def another(home: Path, *takes: str) -> Iterator[subprocess.Popen[str]]:
    """Start a process that calls the `AgentLock` methods in `takes`, and then holds those locks."""
    argv = [sys.executable, "-c", OTHER, str(home), *takes]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline().split() == ["True"] * len(takes)
            yield process
        finally:
            process.kill()
