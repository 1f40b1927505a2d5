"""A story that fails keeps the logs of its hosts, and says where they are."""

import shutil
from pathlib import Path

import pytest

from hosts.commands import HostsFailed
from hosts.image import image_with_packages
from hosts.machine import Disk
from tests.hosts.machines import booted, missing

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

WRITE_LOGS = """set -e
mkdir /var/lib/flightmode && echo 'from PostgreSQL' > /var/lib/flightmode/postgres.log
echo 'from a unit' | systemd-cat
until journalctl | grep -q 'from a unit'; do sleep 0.1; done
"""


def a_story_that_fails() -> None:
    with booted({"ams": Disk((image_with_packages(),), syncs=False)}) as hosts:
        hosts.ssh("ams", WRITE_LOGS)
        hosts.machines["ams"].kill()
        hosts.ssh("ams", "true")


def test_a_failure_keeps_the_logs_even_of_a_host_that_is_off() -> None:
    with pytest.raises(HostsFailed, match="ams: true") as failed:
        a_story_that_fails()
    (note,) = failed.value.__notes__
    kept = Path(note.removeprefix("the hosts' logs are in "))
    assert "from a unit" in (kept / "ams" / "journal.log").read_text()
    assert (kept / "ams" / "flightmode-postgres.log").read_text() == "from PostgreSQL\n"
    shutil.rmtree(kept)
