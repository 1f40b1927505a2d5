"""Runs the commands of backups.md and restore.md in docs/how-to/ on a real cluster."""

import re
import shlex
import shutil
import time
from datetime import datetime
from pathlib import Path

import pytest

from flightmode.demo.lab.loopback_lab import LoopbackLab
from tests.integration.backups_setup import backed_up, listed
from tests.integration.live_cluster import Live, live, needs_servers

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(500),
    pytest.mark.skipif(shutil.which("pgbackrest") is None, reason="pgbackrest is needed"),
    needs_servers,
]

HOW_TO = Path(__file__).parents[2] / "docs" / "how-to"
ELSEWHERE = {
    "flightmode provision --from-backup --config cluster/flightmode.toml": "test_all_is_lost.py",
    "flightmode provision": "test_first_storage_is_lost.py",
    "flightmode init --backup-bucket NAME --backup-endpoint HOST --backup-region REGION": (
        "tests/unit/cli/test_init_backups.py"
    ),
    "flightmode resume": "tests/integration/test_restore_in_place.py",
    "flightmode undo": "tests/integration/test_end_to_end.py",
}
"""Commands that need bare machines, an interruption or an ID, each with the test that runs it."""


_BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def commands() -> list[str]:
    """List each command of the page once: first those in code blocks, then those in sentences."""
    text = (HOW_TO / "backups.md").read_text() + (HOW_TO / "restore.md").read_text()
    lines = [line for kind, block in _BLOCK.findall(text) if not kind for line in block.split("\n")]
    named = re.findall(r"`(flightmode [^`]+)`", _BLOCK.sub("", text))
    return [each for each in dict.fromkeys((*lines, *named)) if each.startswith("flightmode")]


async def types(here: Live, line: str, moment: str) -> None:
    """Run a command with `moment` in place of the page's time. A restore runs on the primary."""
    words = [moment if re.search(r"\d\d:\d\d|ago", each) else each for each in shlex.split(line)]
    verb, *options = words[1:]
    if verb in ("restore", "changes"):
        options += ["--node", (await here.whole()).state.leader]
        options += ["--yes"] if "--in-place" in options else []
    ran = await here.types(verb, *options, within_s=240)
    assert ran.status == 0, f"{line}: {ran.out}{ran.err}"


async def test_each_command_of_the_page_does_what_it_says() -> None:
    typed = [line for line in commands() if line not in ELSEWHERE]
    assert len(typed) >= 8, typed
    # The rollback comes last.
    typed.sort(key=lambda line: "--in-place" in line)
    async with live(LoopbackLab, backups=True) as here:
        await backed_up(here)
        leader = (await here.whole()).state.leader
        await here.sql(leader, "CREATE TABLE orders AS SELECT generate_series(1, 100) AS id")
        moment = datetime.now().isoformat(" ")
        written_s = time.time()
        await listed(here, lambda found: found["newest_wall_s"] > written_s, "it to be stored")
        await here.sql(leader, "DROP TABLE orders")
        for line in typed:
            await types(here, line, moment)
        await here.whole()
        assert await here.sql(leader, "SELECT count(*) FROM orders") == [(100,)]
