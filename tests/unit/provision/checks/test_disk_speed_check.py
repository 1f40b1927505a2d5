"""A busy moment refuses no disk, and no refusal after a change says that nothing was changed."""

import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.cli.main import exit_with_error
from flightmode.errors import FlightmodeError, HostUnfit, NotConfirmed, RequestWrong
from flightmode.operations.rollout import provision
from flightmode.provision.apply import plan_all_hosts, run_plans
from flightmode.provision.checks import disk_speed_check
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.step import HostPlan, ProvisionStep
from flightmode.remote.port import RemoteCommandResult
from tests.unit.provision.plan_setup import CONFIG, want


class Host:
    """A bare host whose disk takes these times in turn.  None is a measurement that prints nothing."""

    def __init__(self, *fsync_ms: float | None) -> None:
        self.fsync_ms = list(fsync_ms)

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0) -> RemoteCommandResult:
        took_ms = self.fsync_ms.pop(0) if "oflag=dsync" in command else None
        fsync = "" if took_ms is None else f"fsync {int(took_ms * 1e6)}\n"
        return RemoteCommandResult(0, f"os debian 12\nmachine x86_64\nfree 9000\n{fsync}clock {time.time()}\nend\n", "")

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        raise AssertionError("no file is written")

    async def close(self) -> None:
        """There is no connection to close."""


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_speed_check, "_PAUSES_S", [0.0 for _ in disk_speed_check._PAUSES_S])


@pytest.mark.parametrize("times_ms", [(3.0,), (25.9, 4.0), (400.0, 90.0, None, 26.0, 24.0)])
async def test_a_disk_is_measured_until_it_is_fast_enough(times_ms: tuple[float | None, ...]) -> None:
    host = Host(*times_ms, 1.0)
    await plan_all_hosts(CONFIG, [want("wit")], {"wit": host}, NOTHING_NEW)
    assert host.fsync_ms == [1.0]


@pytest.mark.parametrize(("times_ms", "best"), [((40.0, 31.0, None, 50.0, 33.0), "31.0"), ((500.0, 450.0), "450.0")])
async def test_a_disk_that_stays_slow_is_refused(times_ms: tuple[float | None, ...], best: str) -> None:
    with pytest.raises(HostUnfit, match=f"wit takes {best} ms to fsync"):
        await plan_all_hosts(CONFIG, [want("wit")], {"wit": Host(*times_ms)}, NOTHING_NEW)


async def test_the_reboot_of_provision_does_not_undo_the_verdict_on_a_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = Host(4.0, *[25.9] * 5)

    @asynccontextmanager
    async def planning(*, disks_have_passed: bool = False) -> AsyncIterator[Mock]:
        await plan_all_hosts(CONFIG, [want("wit")], {"wit": host}, NOTHING_NEW, disks_have_passed=disks_have_passed)
        yield Mock()

    monkeypatch.setattr(provision, "revoke_departed_apps", AsyncMock(return_value=False))
    monkeypatch.setattr(provision, "update_fresh_nodes", AsyncMock(return_value=True))
    async with provision._plan_with_os_updates(Mock(home=tmp_path), planning, bool, Mock(), backup=None):
        assert len(host.fsync_ms) == 4


def print_error(failure: FlightmodeError, capsys: pytest.CaptureFixture[str]) -> str:
    with pytest.raises(SystemExit):
        exit_with_error(failure, ["provision", "--json"])
    return str(json.loads(capsys.readouterr().err)["error"]["message"])


@pytest.mark.parametrize(
    ("failure", "claim", "corrected"),
    [
        (
            HostUnfit("ams is slow\n  fra is slow", changed_nothing=True),
            "nothing was changed:\n  ams is slow\n  fra is slow",
            "nothing more was changed:\n  ams is slow\n  fra is slow",
        ),
        (
            NotConfirmed("you have not confirmed it", changed_nothing=True),
            "nothing was changed: you have not confirmed it",
            "nothing more was changed: you have not confirmed it",
        ),
        # These quote a node of 0.3.0 or ce759504.
        *(
            (kind(claim), claim, corrected)
            for kind, claim, corrected in (
                (HostUnfit, "nothing was changed:\n  ams is slow", "nothing more was changed:\n  ams is slow"),
                (RequestWrong, "you fly. Nothing was changed.", "you fly. Nothing more was changed."),
                (NotConfirmed, "nothing was done", "nothing more was done"),
            )
        ),
    ],
)
async def test_an_error_after_a_reboot_lists_it(
    failure: FlightmodeError, claim: str, corrected: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert print_error(failure, capsys) == claim
    steps = (ProvisionStep("install the updates", "true"), ProvisionStep("reboot", "true", reboots=True))
    hosts = {"ams": Host(), "fra": Host()}
    await run_plans([HostPlan(name, (), steps) for name in hosts], hosts, NOTHING_NEW, lambda _: None)
    assert print_error(failure, capsys) == (
        f"{corrected}\nBefore that, this command had made these changes:\n"
        "  ams, fra: install the updates\n  ams, fra: reboot"
    )
    assert print_error(type(failure)("another error"), capsys) == "another error"
