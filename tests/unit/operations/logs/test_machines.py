"""`flightmode logs` over SSH.  tests/hosts/test_run_and_logs.py has the real journal."""

import asyncio
import json
import re
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import psutil
import pytest

from flightmode.errors import FileMissing, LogsIncomplete
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.progress_events import News
from flightmode.operations.logs import local, remote, sources
from flightmode.operations.logs.remote import LogLine, MachineLog, show_logs
from flightmode.operations.logs.sources import LogPeriod, find_source
from flightmode.remote import ssh_pool
from tests.integration.ssh_server import ssh_server
from tests.unit.commands import Ran, flightmode
from tests.unit.operations.logs.machines_setup import TOML
from tests.unit.parts.app.deploy.one_off_setup import STAGING_TABLES
from tests.wait import until

Capsys = pytest.CaptureFixture[str]
JOURNALCTL = """#!/bin/sh
cd "$(dirname "$0")"
echo "$@" >> asked
for word; do case $word in --cursor=*) cursor=${word#*=};; esac; done
sed -n "/\\"__CURSOR\\": \\"${cursor:-.*}\\"/,\\$p" journal
[ -z "$cursor" ] || exit 1
"""


class Servers:
    """`ams` and `fra` answer, and `wit` is off.  They share one journal."""

    def __init__(self, home: Path) -> None:
        self.home, self.toml = home, home / "flightmode.toml"
        for name in ("ams", "fra"):
            (home / "host" / name).mkdir(parents=True)
        (home / "journalctl").write_text(JOURNALCTL)
        (home / "journalctl").chmod(0o755)

    def rewrite(self, command: str) -> str:
        command = re.sub(r"runuser -u \S+ -- ", "", command).replace("/laptop/", "/host/")
        return f"PATH={self.home}:$PATH; {command}"

    def write_postgres(self, node: str, *lines: str) -> None:
        with (self.home / "host" / node / "postgres.log").open("a") as file:
            file.writelines(f"{each}\n" for each in lines)

    def write_journal(self, number: int, message: object) -> None:
        entry = {"__CURSOR": f"i={number}", "__REALTIME_TIMESTAMP": str(number * 10**6)}
        more = {"MESSAGE": message, "_SYSTEMD_UNIT": "flightmode-worker-mail.service", "UNIT": "x"}
        with (self.home / "journal").open("a") as file:
            file.write(json.dumps(entry | more) + "\n")

    async def type_logs(self, capsys: Capsys, *words: str) -> Ran:
        return await asyncio.to_thread(flightmode, capsys, "logs", "--config", self.toml, *words)

    @contextmanager
    def follow(self, name: str, *nodes: str) -> Iterator[tuple[list[LogLine], list[News]]]:
        here, lines, told = load_cluster_dir(self.toml), list[LogLine](), list[News]()
        logs = [MachineLog(here, find_source(here.config, name), e, told.append) for e in nodes]
        self.task = asyncio.create_task(show_logs(logs, LogPeriod(9), lines.append, follow=True))
        try:
            yield lines, told
        finally:
            self.task.cancel()


@pytest.fixture
async def servers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Servers]:
    monkeypatch.setattr(remote, "RETRY_S", 0.01)
    monkeypatch.setattr(remote, "_GATHER_S", 0.01)
    made, others = Servers(tmp_path), {*psutil.Process().children()}
    async with ssh_server(tmp_path / "key", made.rewrite, ("127.0.0.1", "127.0.0.2")) as port:
        made.toml.write_text(TOML.format(port=port))
        yield made
        if hasattr(made, "task"):
            await asyncio.wait([made.task])
        ssh_pool.close_masters()
        await until(lambda: {*psutil.Process().children()} <= others, "the commands have ended")


@pytest.mark.slow
async def test_lines_are_merged_by_time_across_time_zones(servers: Servers, capsys: Capsys) -> None:
    servers.write_postgres("ams", "2020-01-01 10:00:01.000 UTC a", "2020-01-01 10:00:03.000 UTC c")
    servers.write_postgres("fra", "2020-01-01 15:30:02.000 +0530 b", "\tb2", "2020-01-01 07:00:04.000 -03 d")
    for words, wanted in (
        (("--lines", "4"), ["b", "b2", "c", "d"]),
        (("--since", "2020-01-01 10:00:03 UTC"), ["c", "d"]),
    ):
        ran = await servers.type_logs(capsys, "--postgres", "--json", *words)
        lines = [json.loads(each) for each in ran.out.splitlines()]
        assert (ran.status, [each["line"].split()[-1] for each in lines]) == (0, wanted)
        assert lines[-1]["machine"] == "fra"
        assert datetime.fromisoformat(lines[-1]["time"]) == datetime(2020, 1, 1, 10, 0, 4, 0, UTC)


async def test_a_silent_machine_is_named_and_text_is_harmless(servers: Servers, capsys: Capsys) -> None:
    servers.write_journal(1, list(b"\x1b[2J\xff\nforged"))
    ran = await servers.type_logs(capsys)
    assert ran.status == LogsIncomplete.exit_status
    assert "the lines of wit are missing" in ran.err
    assert [each.split(" ", 2)[2] for each in ran.out.splitlines()] == [
        f"{name} worker-mail: {text}" for name in ("ams", "fra") for text in ("\\x1b[2J�", "forged")
    ]


@pytest.mark.slow
async def test_a_worker_is_chosen_by_its_unit(servers: Servers, capsys: Capsys) -> None:
    servers.write_journal(1, "sent")
    assert (await servers.type_logs(capsys, "--worker", "mail", "--machine", "fra")).status == 0
    asked = (servers.home / "asked").read_text()
    assert re.findall(r"--unit=(\S+)", asked) == ["flightmode-worker-mail.service", "flightmode-finishing-mail.*.scope"]
    assert "choose from: mail" in (await servers.type_logs(capsys, "--worker", "*")).err
    servers.toml.write_text(servers.toml.read_text() + STAGING_TABLES)
    assert (await servers.type_logs(capsys, "--staging")).status == 0
    asked = (servers.home / "asked").read_text()
    assert re.findall(r"--unit=(\S+)", asked)[2:] == ["flightmode-staging-app.service"]


@pytest.mark.slow
async def test_a_log_that_can_t_be_read_is_no_empty_log(servers: Servers, capsys: Capsys) -> None:
    ran = await servers.type_logs(capsys, "--postgres", "--node", "ams", "--follow")
    assert (ran.status, ran.out) == (LogsIncomplete.exit_status, "")
    assert "ams can't read its log" in ran.err


@pytest.mark.slow
async def test_following_continues_where_it_was_cut_off(servers: Servers) -> None:
    servers.write_journal(1, "one")
    with servers.follow("agent", "ams", "wit") as (lines, told):
        await until(lambda: "No lines from ams" in str(told), "the first cut")
        for number, text in ((2, "two"), (3, "three")):
            servers.write_journal(number, text)
            await until(lambda text=text: lines[-1].text == text, text)
    assert [each.text for each in lines] == ["one", "two", "three"]
    assert str(told).count("No lines from wit") == 1


@pytest.mark.slow
async def test_following_a_file_survives_its_rotation(servers: Servers) -> None:
    servers.write_postgres("ams", "one")
    with servers.follow("postgres", "ams") as (lines, _):
        await until(lambda: lines, "the past")
        servers.write_postgres("ams", "two")
        await until(lambda: lines[1:], "a new line")
        (servers.home / "host/ams/postgres.log").write_text("333\n444\n555\n")
        await until(lambda: lines[4:], "the new file")
    assert [each.text for each in lines] == ["one", "two", "333", "444", "555"]


@pytest.mark.slow
async def test_the_access_log_is_read_across_its_files(
    servers: Servers, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sources, "ACCESS_LOG", str(servers.home / "access.log"))
    (servers.home / "access.log.1").write_text("2020-01-01T10:00:01.000Z /older\n")
    (servers.home / "access.log").write_text("2020-01-01T10:00:02.000Z /newer\n")
    servers.toml.write_text(f'{servers.toml.read_text()}[entry]\ndomains = ["shop.example"]\ncertificate = "own"\n')
    ran = await servers.type_logs(capsys, "--access", "--machine", "fra")
    assert (ran.status, [line.split()[-1] for line in ran.out.splitlines()]) == (0, ["/older", "/newer"]), ran.err
    for path in servers.home.glob("access.log*"):
        path.unlink()
    config = load_cluster_dir(servers.toml).config
    command = sources.past_lines_command(config, find_source(config, "access"), "fra", LogPeriod(9))
    shell = await asyncio.to_thread(subprocess.run, ["sh", "-c", command], capture_output=True, text=True, check=False)
    assert (shell.returncode, shell.stderr) == (1, f"{sources.NO_ACCESS_LOG}\n")
    with pytest.raises(FileMissing, match="no access log on this machine"):
        local.refuse_missing_access_log(servers.home / "access.log")
    servers.toml.write_text(f"{servers.toml.read_text()}access_log = false\n")
    assert "entry.access_log = false" in (await servers.type_logs(capsys, "--access")).err
