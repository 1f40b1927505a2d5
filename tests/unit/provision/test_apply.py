"""Tests which steps run on several hosts at once, and which must wait."""

import asyncio
import time
from unittest.mock import AsyncMock

import pytest

from flightmode.errors import HostUnreachable, StepFailed
from flightmode.model.hosts.durable_shell import render_flushed
from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.provision.apply import gather_facts, run_plans
from flightmode.provision.commands.restart_commands import NOT_YET
from flightmode.provision.desired.desired_state import DesiredFile, Ownership
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.plan import HostPlan, ProvisionStep
from flightmode.provision.release.wheels import FlightmodeRelease
from flightmode.remote.port import RemoteCommandResult
from tests.unit.provision.plan_setup import BUNDLE, CONFIG
from tests.wait import NEVER_S, WAIT_S

RELEASE = FlightmodeRelease("0.1.0-abc")
TOLD_AFTER = "flightmode.provision.apply.TOLD_AFTER_S"


@pytest.fixture(autouse=True)
def _no_step_counts_as_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    """A step that a busy machine delays would be reported once more."""
    monkeypatch.setattr(TOLD_AFTER, NEVER_S)


class Host:
    """A host whose commands yield to the event loop.  `busy` counts those running on all hosts."""

    def __init__(self, shared: dict[str, int], fails: str = "") -> None:
        self.shared, self.fails, self.ran = shared, fails, list[str]()

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0) -> RemoteCommandResult:
        self.shared["busy"] += 1
        self.shared["most"] = max(self.shared["most"], self.shared["busy"])
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        self.shared["busy"] -= 1
        self.ran.append(command)
        return (
            RemoteCommandResult(1, "", "no room")
            if command == render_flushed(self.fails)
            else RemoteCommandResult(0, "", "")
        )

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        self.ran.append(path)

    async def close(self) -> None:
        """There is no connection to close."""


async def together(step: ProvisionStep, fails: str = "") -> tuple[dict[str, int], list[Host]]:
    shared = {"busy": 0, "most": 0}
    hosts = [Host(shared, fails if number == 1 else "") for number in range(3)]
    plans = [HostPlan(f"n{number}", (), (step,)) for number in range(3)]
    said: list[ProvisionProgress] = []
    remotes = {f"n{number}": host for number, host in enumerate(hosts)}
    await run_plans(plans, remotes, RELEASE, said.append)
    assert [(each.ended, each.number, each.of, each.case) for each in said] == [(True, 1, 1, step.case)] * 3
    return shared, hosts


async def test_hosts_are_brought_along_side_by_side() -> None:
    shared, _ = await together(ProvisionStep("install", "apt-get install", case="apt"))
    assert shared["most"] == 3


async def test_a_step_that_fails_says_host_step_and_what_was_printed() -> None:
    with pytest.raises(StepFailed, match="n1: install: status 1: no room") as failed:
        await together(ProvisionStep("install", "apt-get install", case="apt"), fails="apt-get install")
    assert failed.value.case == "apt"


async def test_a_step_that_takes_long_is_told_of_before_it_has_ended(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(TOLD_AFTER, 0.01)

    class Lasting(Host):
        async def run(
            self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0
        ) -> RemoteCommandResult:
            await told.wait()
            return RemoteCommandResult(0, "/srv/data.of-then\n", "")

    told, said = asyncio.Event(), list[ProvisionProgress]()

    def say(step: ProvisionProgress) -> None:
        said.append(step)
        told.set()

    host = Lasting({"busy": 0, "most": 0})
    steps = (
        ProvisionStep("install", "apt-get install"),
        ProvisionStep("what is kept", "ls", tells=True),
    )
    async with asyncio.timeout(WAIT_S):
        await run_plans([HostPlan("ams", (), steps)], {"ams": host}, RELEASE, say)
    assert [(each.title, each.ended, each.said) for each in said] == [
        ("install", False, ""),
        ("install", True, ""),
        ("what is kept", True, "/srv/data.of-then\n"),
    ]


class Waiting(Host):
    """A host whose commands hang until they are cancelled."""

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0) -> RemoteCommandResult:
        self.ran.append(command)
        await asyncio.Event().wait()
        raise AssertionError("it ended")


async def test_nobody_waits_for_a_host_that_has_failed() -> None:
    """The witness's etcd waits for the other members, but one of them can't install a package."""
    shared = {"busy": 0, "most": 0}
    bad, good = Host(shared, "apt-get install"), Waiting(shared)
    plans = [
        HostPlan("ams", (), (ProvisionStep("install", "apt-get install"), ProvisionStep("next", "never"))),
        HostPlan("wit", (), (ProvisionStep("start", "systemctl restart agent", meets=True),)),
    ]
    with pytest.raises(StepFailed, match="ams: install: status 1: no room"):
        async with asyncio.timeout(WAIT_S):
            await run_plans(plans, {"ams": bad, "wit": good}, RELEASE, lambda step: None)
    assert bad.ran == [render_flushed("apt-get install")]
    assert good.ran == [render_flushed("systemctl restart agent")]


async def test_what_comes_last_begins_when_nothing_else_is_left_anywhere() -> None:
    shared = {"busy": 0, "most": 0}
    order = list[str]()

    class Noting(Host):
        async def run(
            self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0
        ) -> RemoteCommandResult:
            order.append(command)
            return await super().run(command, stdin=stdin, within_s=within_s)

    slow = tuple(ProvisionStep("install", f"slow {number}") for number in range(20))
    plans = [
        HostPlan(
            "ams",
            (),
            (ProvisionStep("install", "quick"), ProvisionStep("take over", "last", last=True)),
        ),
        HostPlan("fra", (), slow),
    ]
    hosts = {"ams": Noting(shared), "fra": Noting(shared)}
    await run_plans(plans, hosts, RELEASE, lambda step: None)
    assert order[-1] == render_flushed("last")
    assert len(order) == 22
    with pytest.raises(StepFailed):
        async with asyncio.timeout(WAIT_S):
            await run_plans(
                plans,
                {"ams": Noting(shared), "fra": Noting(shared, "slow 3")},
                RELEASE,
                lambda step: None,
            )
    assert order[-1] == render_flushed("slow 3")


KEY = Ownership(0o600, "postgres:postgres")
PAIR = tuple(
    DesiredFile(f"/etc/flightmode/tls/node.{end}", end.encode(), KEY, together="tls") for end in ("crt", "key")
)


async def test_files_that_belong_together_are_all_there_before_one_is_replaced() -> None:
    host = Host({"busy": 0, "most": 0})
    plan = HostPlan("ams", (), (ProvisionStep("write", files=PAIR),))
    await run_plans([plan], {"ams": host}, RELEASE, lambda step: None)
    (*drafts, placed) = host.ran
    paths = [file.path for file in PAIR]
    assert drafts == [f"{path}.flightmode-draft" for path in paths]
    assert " && ".join(f"mv -fT {path}.flightmode-draft {path}" for path in paths) + " && (sync " in placed


async def test_a_link_that_is_lost_between_them_has_replaced_none() -> None:
    class Lost(Host):
        async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
            if "node.key" in path:
                raise HostUnreachable("the link broke")
            await super().put(path, content, mode=mode, owner=owner)

    host = Lost({"busy": 0, "most": 0})
    plan = HostPlan("ams", (), (ProvisionStep("write", files=PAIR),))
    with pytest.raises(HostUnreachable):
        await run_plans([plan], {"ams": host}, RELEASE, lambda step: None)
    assert host.ran == [f"{PAIR[0].path}.flightmode-draft"]


async def test_a_file_by_itself_is_written_at_once() -> None:
    host = Host({"busy": 0, "most": 0})
    plan = HostPlan("ams", (), (ProvisionStep("write", files=PAIR[:1]),))
    await run_plans([plan], {"ams": host}, RELEASE, lambda step: None)
    assert host.ran == [PAIR[0].path]


class Slow(Host):
    """A host that takes its time to answer, and whose clock is off."""

    def __init__(self, off_s: float) -> None:
        super().__init__({"busy": 0, "most": 0})
        self.off_s = off_s

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0) -> RemoteCommandResult:
        clock_s = time.time() + self.off_s
        await asyncio.sleep(0.3)
        return RemoteCommandResult(0, f"os debian 12\nclock {clock_s:.6f}\nend\n", "")


@pytest.mark.slow
@pytest.mark.parametrize("off_s", [0.0, -60.0, 60.0])
async def test_a_slow_answer_is_not_taken_for_a_clock_that_is_off(off_s: float) -> None:
    host = build_desired_host(CONFIG, "web", BUNDLE)
    asked_s = time.time()
    _, clock = await gather_facts(Slow(off_s), host)
    took_s = time.time() - asked_s
    assert clock.ahead.minimum_offset_s == pytest.approx(off_s, abs=took_s if off_s else 1e-5)


async def test_a_host_that_has_no_time_is_asked_again_and_says_why() -> None:
    class Busy(Host):
        async def run(
            self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0
        ) -> RemoteCommandResult:
            self.ran.append(command)
            return (
                RemoteCommandResult(NOT_YET, "", "it is busy\n")
                if len(self.ran) < 3
                else RemoteCommandResult(0, "", "")
            )

    host, said = Busy({}), list[ProvisionProgress]()
    plan = HostPlan("ams", (), (ProvisionStep("restart", "systemctl", waits=True),))
    await run_plans([plan], {"ams": host}, RELEASE, said.append)
    assert [(each.ended, each.said) for each in said] == [
        (False, "it is busy"),
        (False, "it is busy"),
        (True, ""),
    ]


async def test_that_status_of_another_step_is_a_failure() -> None:
    class Full(Host):
        async def run(
            self, command: str, *, stdin: bytes | None = None, within_s: float = 600.0
        ) -> RemoteCommandResult:
            return RemoteCommandResult(NOT_YET, "", "no room")

    with pytest.raises(StepFailed, match="no room"):
        await run_plans(
            [HostPlan("a", (), (ProvisionStep("x", "y"),))],
            {"a": Full({})},
            RELEASE,
            lambda _: None,
        )


async def test_a_step_that_writes_nothing_waits_for_no_disk() -> None:
    _, hosts = await together(ProvisionStep("check", "nft -c", writes=False))
    assert hosts[0].ran == ["nft -c"]


async def test_a_failure_keeps_its_case_when_another_host_fails_too() -> None:
    both = asyncio.Barrier(2)

    async def fail(*_: object, **__: object) -> RemoteCommandResult:
        await both.wait()
        return RemoteCommandResult(1, "", "no")

    cases = {"ams": "", "fra": "restore"}
    plans = [HostPlan(name, (), (ProvisionStep("work", "false", case=case),)) for name, case in cases.items()]
    with pytest.raises(StepFailed) as failed:
        await run_plans(plans, dict.fromkeys(cases, AsyncMock(run=fail)), RELEASE, print)
    assert failed.value.case == "restore"
