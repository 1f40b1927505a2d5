"""Reads the commands of docs/tutorial/three-servers.md, and types them into a terminal on the founder's laptop.

test_three_servers.py names each command exactly as the page has it.  This module replaces the
page's example values with the test's.  tests/house/test_tutorial.py checks, without hosts, that the
story leaves out no command.
"""

import errno
import os
import re
import select
import shlex
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

from tests.hosts.machines import APP, Founder, Ran

DOCS = Path(__file__).parents[2] / "docs"
PAGE = DOCS / "tutorial" / "three-servers.md"
PROGRAMS = ("flightmode", "(umask")
"""The first words of the page's commands."""
ELSEWHERE = {
    "./dev test --stories": "runs this very test",
    "uv tool install --python 3.14 .": "whoever runs the test has Flightmode already",
}
"""The commands, and the first lines of blocks, that the story does not run, with the reason."""
SHOWN = ("ams is primary", "WAIT: nothing to fix")
"""The first words of the blocks that show a command's output."""

_BLOCK = re.compile(r"^```\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_NAMED = re.compile(r"`((?:flightmode|\./dev) [^`]+)`")
_STYLE = re.compile(r"\x1b\[[0-9;?]*[a-zA-Z]|\r")
_PROGRESS_BAR = re.compile(r"(?m)^.*(  [.#]{16} |--:-- ETA).*\n")
"""A terminal draws over these lines."""
_OF_THE_TESTS = ("FLIGHTMODE_NEW_POSTGRES", "FLIGHTMODE_VERBOSE", "FLIGHTMODE_CONFIG")
"""A user has none of these variables."""
_ENDS_WITHIN_S = 1200.0


def blocks(text: str) -> list[str]:
    return _BLOCK.findall(text)


def settings(text: str) -> list[str]:
    """Return the blocks that are parts of flightmode.toml."""
    return [block for block in blocks(text) if block.startswith("[")]


def commands(text: str) -> list[str]:
    """Return each command of the page once, in the page's order.

    Raises ValueError if a block is of no known kind.
    """
    found: list[tuple[int, str]] = []
    for match in _BLOCK.finditer(text):
        lines = match[1].splitlines()
        if lines[0] in ELSEWHERE:
            continue
        typed = [line for line in lines if line.partition(" ")[0] in PROGRAMS]
        if typed and typed != lines:
            raise ValueError(f"a block is typed in part only:\n{match[1]}")
        if not typed and not match[1].startswith(("[", *SHOWN)):
            raise ValueError(f"is this typed, or shown?\n{match[1]}")
        found += [(match.start(), line) for line in typed]
    prose = _BLOCK.sub(lambda match: " " * len(match[0]), text)
    found += [(m.start(), m[1]) for m in _NAMED.finditer(prose) if m[1] not in ELSEWHERE]
    return list(dict.fromkeys(line for _, line in sorted(found)))


class Page:
    """Types the manual's commands for a founder, counts them, and tracks which ones of the tutorial are left."""

    def __init__(self, me: Founder) -> None:
        self._me, self._text = me, PAGE.read_text()
        self.left = commands(self._text)
        """The commands that have not run yet."""
        self.typed = Counter[str]()
        """How many commands were typed, by the name of their page."""
        self.written = Counter[str]()
        """How many lines were written into files by hand, by the name of their page."""
        address = {name: machine.address for name, machine in me.hosts.machines.items()}
        self._examples = {
            "10.0.0.1": address["ams"],
            "10.0.0.2": address["fra"],
            "10.0.0.3": address["wit"],
            "10.0.0.9": address[APP],
            "~/.ssh/id_ed25519": str(me.hosts.key),
        }

    def types(
        self, line: str, examples: Mapping[str, str] = {}, answers: Mapping[str, str] = {}, status: int = 0
    ) -> Ran:
        """Type a command of the tutorial, and assert its exit status.  `answers` are by words of the question."""
        assert line in commands(self._text), f"{line}: not on the page"
        if line in self.left:
            self.left.remove(line)
            self.typed[PAGE.stem] += 1
        return self._run(self._in_place(line, examples), answers, status)

    def follows(
        self, page: str, line: str, examples: Mapping[str, str] = {}, answers: Mapping[str, str] = {}, status: int = 0
    ) -> Ran:
        """Like `types`, for a command of another page of the manual."""
        path = DOCS / page
        assert re.search(rf"(?m)(^ *|`){re.escape(line)}(`|$)", path.read_text()), f"{line}: not in {page}"
        self.typed[path.stem] += 1
        return self._run(self._in_place(line, examples), answers, status)

    def describes(self, backup_examples: Mapping[str, str]) -> None:
        """Add the page's settings to the end of flightmode.toml."""
        for block, examples in zip(settings(self._text), ({}, backup_examples), strict=True):
            self._me.toml.write_text(f"{self._me.toml.read_text()}\n{self._in_place(block, examples)}")
            self.written[PAGE.stem] += sum(bool(line) for line in block.splitlines())

    def describe_counts(self) -> str:
        return "\n".join(
            f"{page}: {count} commands, {self.written[page]} lines written by hand"
            for page, count in self.typed.items()
        )

    def _run(self, line: str, answers: Mapping[str, str], status: int) -> Ran:
        """Run the line in a shell on a terminal, in the directory above `cluster/`."""
        me, began_s = self._me, time.monotonic()
        # They stand for the user's ~/.ssh, which the test must not touch.
        login = ["-F/dev/null", f"-i{me.hosts.key}", f"-oUserKnownHostsFile={me.hosts.scratch_dir}/known_hosts"]
        login.append("-oStrictHostKeyChecking=accept-new")
        programs = {"flightmode": me.program, "ssh": ("ssh", *login), "scp": ("scp", *login)}
        script = "".join(f'{name}() {{ command {shlex.join(argv)} "$@"; }}\n' for name, argv in programs.items())
        environment = {name: value for name, value in (me.environment or {}).items() if name not in _OF_THE_TESTS}
        ours, theirs = os.openpty()
        print(f"$ {line}")
        with (
            open(ours, "r+b", buffering=0),
            subprocess.Popen(
                ["setsid", "--ctty", "--wait", "sh", "-c", script + line],
                stdin=theirs,
                stdout=theirs,
                stderr=theirs,
                env={**environment, "TERM": "xterm", "COLUMNS": "200"},
                cwd=me.home.parent,
            ) as shell,
        ):
            os.close(theirs)
            try:
                said = _converse(ours, answers)
            except BaseException:
                os.killpg(shell.pid, signal.SIGKILL)
                raise
        ran = Ran(shell.returncode, said, time.monotonic() - began_s)
        print(f"{_PROGRESS_BAR.sub('', said)}-> {ran.status} in {ran.took_s:.1f} s")
        assert ran.status == status, said
        return ran

    def _in_place(self, text: str, examples: Mapping[str, str]) -> str:
        # If the page changes an example, the test must not contact the real service.
        assert all(example in text for example in examples), f"not in {text!r}: {[*examples]}"
        table = {**self._examples, **examples}
        longest = sorted(table, key=len, reverse=True)
        return re.sub("|".join(map(re.escape, longest)), lambda match: table[match[0]], text)


def _converse(terminal: int, answers: Mapping[str, str]) -> str:
    """Answer each question once, and return all that the terminal has shown."""
    shown, open_answers, until_s = b"", dict(answers), time.monotonic() + _ENDS_WITHIN_S
    while True:
        said = _STYLE.sub("", shown.decode(errors="replace"))
        for question in [each for each in open_answers if each in said]:
            os.write(terminal, f"{open_answers.pop(question)}\n".encode())
        assert select.select([terminal], [], [], max(until_s - time.monotonic(), 0.0))[0], f"not ended:\n{said}"
        try:
            shown += os.read(terminal, 65536)
        except OSError as closed:
            if closed.errno != errno.EIO:
                raise
            return said
