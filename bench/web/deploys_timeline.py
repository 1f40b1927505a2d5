"""Times a command by the lines that it prints, and draws where its time goes."""

import re
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Final

_WIDTH: Final = 50
_FIRST: Final = "pack, upload, connect, lock"
_PHASES: Final = {
    r"\w+: building ": "build",
    r"\w+: built$": "static files",
    r"checking the settings of ": "check the settings",
    r"\w+: migrating": "migrate, check health",
    r"(\w+): draining": r"\1: drain",
    r"(\w+): starting ": r"\1: stop, start, check",
    r"(\w+): \S+ is healthy": r"\1: undrain, check again",
    r"(\w+): checking that the workers": r"\1: workers stay up",
}
"""A deploy's lines, and the phase that each begins."""

Lines = Sequence[tuple[float, str]]
"""Each line with the seconds since the command's start.  An empty last one marks its end."""


def time_lines(argv: Sequence[str], environment: Mapping[str, str], stdin: str = "") -> Lines:
    """Run a command with this short input.  Raises RuntimeError with its output if it fails."""
    status, lines = watch_command(argv, environment, lambda *_: None, stdin)
    if status:
        raise RuntimeError(f"{format_lines(lines)}\n{' '.join(argv)}: exit status {status}")
    return lines


def watch_command(
    argv: Sequence[str], environment: Mapping[str, str], follow: Callable[[float, str], None], stdin: str = ""
) -> tuple[int, Lines]:
    """Run a command, and return its exit status and its lines.  `follow` gets each line as it is printed."""
    began_s = time.monotonic()
    lines = list[tuple[float, str]]()
    with subprocess.Popen(
        ["timeout", "900", *argv],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env={**environment, "PYTHONUNBUFFERED": "1", "FLIGHTMODE_WRAP": "0"},
        cwd="/",
        start_new_session=True,
    ) as command:
        assert command.stdin is not None
        assert command.stdout is not None
        try:
            command.stdin.write(stdin)
            command.stdin.close()
            for line in command.stdout:
                lines.append((time.monotonic() - began_s, line.strip()))
                follow(*lines[-1])
            command.wait()
        finally:
            command.terminate()
    return command.returncode, [*lines, (time.monotonic() - began_s, "")]


def format_lines(lines: Lines) -> str:
    """Return the command's output, with the time before each line."""
    return "\n".join(f"{at_s:7.2f}  {text}" for at_s, text in lines)


def split_phases(lines: Lines) -> dict[str, float]:
    """Return the seconds of each phase.  The machines build at once, so the last one ends the build."""
    phases, phase, since_s = defaultdict[str, float](float), _FIRST, 0.0
    for at_s, text in lines:
        phases["build" if text.endswith(": built") else phase] += at_s - since_s
        begun = (found.expand(name) for line, name in _PHASES.items() if (found := re.match(line, text)))
        phase, since_s = next(begun, phase), at_s
    return phases


def draw_phases(runs: Sequence[Lines]) -> str:
    """Draw the median of each phase as a bar that begins where the one before ends."""
    split = [split_phases(each) for each in runs]
    names = dict.fromkeys(name for each in split for name in each)
    medians = {name: statistics.median(each.get(name, 0.0) for each in split) for name in names}
    scale, began_s, rows = _WIDTH / sum(medians.values()), 0.0, []
    for name, took_s in medians.items():
        rows.append(f"  {name:27}{took_s:6.1f} s |{' ' * round(began_s * scale)}{'#' * max(round(took_s * scale), 1)}")
        began_s += took_s
    return "\n".join(rows)
