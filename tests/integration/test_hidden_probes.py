"""`logs --app` with the real journalctl, and a journald of the test's own."""

import json
import os
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest

from flightmode.config import parse_config
from flightmode.operations.logs import local, sources
from flightmode.operations.logs.sources import LogPeriod
from tests.integration.server_dirs import room
from tests.unit.operations.logs.probe_lines_setup import FORMATS, ORDINARY, format_line
from tests.unit.parts.app.deploy.one_off_setup import TOML
from tests.wait import until_blocking

pytestmark = [pytest.mark.slow, pytest.mark.hosts]

CONFIG = parse_config(TOML + ORDINARY)
PROBES = [*map(format_line, FORMATS)] * 5


class PrivateJournal:
    """The application's log."""

    def __init__(self, home: Path) -> None:
        self.home, self.written = home, 0
        filters = (f"--directory={home}/logs", "--identifier=app")
        self.source = replace(sources.find_source(CONFIG, "app"), filters=filters)

    def write(self, *lines: str) -> None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as link:
            until_blocking(lambda: link.connect_ex(f"{self.home}/socket") == 0, "journald listens")
            for line in lines:
                link.send(f"SYSLOG_IDENTIFIER=app\nMESSAGE={line}\n".encode())
        self.written += len(lines)
        argv = ["journalctl", *self.source.filters, "--output=json"]
        until_blocking(lambda: subprocess.check_output(argv).count(b"\n"), "the lines are stored", equals=self.written)

    def build_argv(self, where: str, period: LogPeriod, *, follow: bool = False) -> list[str]:
        if where == "laptop":
            past = sources.past_lines_command(CONFIG, self.source, "ams", period)
            return ["sh", "-c", sources.follow_command(CONFIG, self.source, "ams", "") if follow else past]
        with patch("os.execvp") as execvp:
            local.exec_journalctl(self.source, period, follow=follow, json=True)
        return list(execvp.call_args.args[1])

    def read(self, where: str, period: LogPeriod) -> list[str]:
        lines = subprocess.check_output(self.build_argv(where, period)).splitlines()
        return [json.loads(each)["MESSAGE"] for each in lines if not each.startswith(sources.ANCHOR)]


@pytest.fixture
def journal() -> Iterator[PrivateJournal]:
    """With a name, journald leaves the kernel's log alone."""
    script = "mount -t tmpfs none /run && mount -t tmpfs none /var/log && exec /lib/systemd/systemd-journald test"
    with room("fm-journal-") as home:
        (home / "logs").mkdir()
        variables = {"PATH": os.environ["PATH"], "RUNTIME_DIRECTORY": str(home), "LOGS_DIRECTORY": f"{home}/logs"}
        with subprocess.Popen(["unshare", "--mount", "--net", "sh", "-c", script], env=variables) as process:
            try:
                yield PrivateJournal(home)
            finally:
                process.kill()


@pytest.mark.parametrize("where", ["laptop", "machine"])
def test_only_shown_lines_are_counted_and_followed(journal: PrivateJournal, where: str) -> None:
    journal.write(*PROBES)
    assert journal.read(where, LogPeriod(3)) == journal.read(where, LogPeriod(None, 1)) == []

    shown = ["started", format_line("django", "/"), format_line("uvicorn", status=500), "Grüße"]
    for line in shown:
        journal.write(line, *PROBES)
    assert journal.read(where, LogPeriod(3)) == journal.read(where, LogPeriod(3, 1)) == shown[1:]
    assert journal.read(where, LogPeriod(100)) == journal.read(where, LogPeriod(None, 1)) == shown

    with subprocess.Popen(journal.build_argv(where, LogPeriod(4), follow=True), stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            messages = (json.loads(each)["MESSAGE"] for each in process.stdout)
            assert [next(messages) for _ in shown] == shown
            for line in ("new", "newer"):
                journal.write(line, *PROBES)
                assert next(messages) == line
        finally:
            process.kill()

    journal.source = replace(sources.find_source(CONFIG, "app", shows_probes=True), filters=journal.source.filters)
    assert journal.read(where, LogPeriod(3)) == PROBES[-3:]


@pytest.mark.parametrize("where", ["laptop", "machine"])
def test_a_journal_that_can_t_be_read_is_no_empty_one(tmp_path: Path, where: str) -> None:
    with pytest.raises(subprocess.CalledProcessError):
        PrivateJournal(tmp_path).read(where, LogPeriod(3))
