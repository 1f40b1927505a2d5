"""Tests the order of a deploy, what it takes back, and whose drains it ends."""

from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest

from flightmode import errors
from flightmode.model.app.app_paths import ENVIRONMENT
from flightmode.model.web.entry import EntryRequests, MachineDrain, MaintenanceMode
from flightmode.parts.app.deploy import owner_files, rollout
from flightmode.parts.app.deploy.lagging_machines import catch_up_machines
from flightmode.parts.app.deploy.restart import restart_drained
from flightmode.parts.app.deploy.steps import Switch
from flightmode.remote.port import RemoteCommandResult
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY, WITHOUT_ENTRY, Killed, Site

BUILT = "build ams, build fra, migrate"


async def test_a_deploy_migrates_once_and_then_goes_machine_by_machine(site: Site) -> None:
    assert site.story == f"{BUILT}, a ams, drain fra, a fra, undrain fra"
    done = await site.deploy("b")
    assert site.story == f"{BUILT}, drain ams, b ams, undrain ams, drain fra, b fra, undrain fra"
    assert (done.previous, done.restarted, done.has_migrated) == ("a", ("ams", "fra"), True)
    assert (site.history, site.cautions) == (["a", "b"], "")
    assert not (await site.deploy("b")).restarted
    assert site.story == ""


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("broken", "error", "story"),
    [
        ("build", errors.BuildFailed, ""),
        ("migrate", errors.MigrationFailed, "build ams, build fra"),
        ("b", errors.ReleaseUnhealthy, f"{BUILT}, drain ams, b ams, a ams, undrain ams"),
    ],
)
async def test_after_a_failure_all_machines_serve_the_old_release(
    site: Site, broken: str, error: type[errors.FlightmodeError], story: str
) -> None:
    site.broken = {broken}
    with pytest.raises(error, match=r"(?s)\| (no such|canceling|ImportError).*ams has a\."):
        await site.deploy("b")
    assert (site.story, site.history, site.drained) == (story, ["a"], set())


@pytest.mark.slow
async def test_a_release_that_fails_with_customers_is_taken_back(site: Site) -> None:
    site.breaks_with_customers = "b"
    with pytest.raises(errors.ReleaseUnhealthy, match="migration has run"):
        await site.deploy("b")
    assert site.story.endswith("b ams, undrain ams, drain ams, a ams, undrain ams")


@pytest.mark.slow
@pytest.mark.parametrize("lives", [-1, 8, 9, 10, 11])
async def test_workers_that_crash_late_fail_even_an_interrupted_deploy(
    monkeypatch: pytest.MonkeyPatch, lives: int
) -> None:
    site = Site(monkeypatch, f'{WITH_ENTRY}workers = {{ mail = "send" }}\n')
    for host in site.hosts.values():
        host.workers = "installed"
    await site.deploy("a")
    site.crashing_workers = "b"
    site.lives = lives
    if lives > 0:
        with pytest.raises(Killed):
            await site.deploy("b")
    with pytest.raises(errors.ReleaseUnhealthy, match="keeps exiting"):
        await site.deploy("b")
    assert "b fra" not in site.events
    assert (site.releases, site.drained, site.gaps) == (["a", "a"], set(), 0)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("crashes_at_once", [False, True])
async def test_a_continued_deploy_keeps_the_only_release_that_fits_the_schema(
    monkeypatch: pytest.MonkeyPatch, crashes_at_once: bool
) -> None:
    site = Site(monkeypatch, f'{WITH_ENTRY}workers = {{ mail = "send" }}\n')
    for host in site.hosts.values():
        host.workers = "installed"
    await site.deploy("a")
    site.incompatible_change = "drops a column"
    site.crashing_workers = "b"
    happened = site.happened

    def kill_after_switch(event: str) -> None:
        happened(event)
        if event == "b fra":
            raise Killed

    monkeypatch.setattr(site, "happened", kill_after_switch)
    with pytest.raises(Killed):
        await site.deploy("b")
    monkeypatch.setattr(site, "happened", happened)
    if crashes_at_once:
        monkeypatch.setattr(rollout, "Switch", lambda *fields, defers_wait: Switch(*fields))
    with pytest.raises(errors.ReleaseUnhealthy, match="keeps exiting"):
        await site.deploy("b")
    assert (site.releases, site.history, site.drained) == (["b", "b"], ["a", "b"], set())


@pytest.mark.slow_but_first
@pytest.mark.parametrize("lives", [4, 7, 8, 9, 10])
async def test_a_killed_deploy_continues_and_ends_its_drain(site: Site, lives: int) -> None:
    site.lives = lives
    with pytest.raises(Killed):
        await site.deploy("b")
    first = site.events.copy()
    await site.deploy("b")
    assert [*first, *site.events].count("migrate") == 1
    assert (site.releases, site.drained, site.gaps) == (["b", "b"], set(), 0)


@pytest.mark.slow
async def test_a_drain_that_the_user_made_after_the_kill_stays(site: Site) -> None:
    site.lives = 9
    with pytest.raises(Killed):
        await site.deploy("b")
    assert "ams may still be drained" in site.cautions
    site.wishes = EntryRequests((MachineDrain("ams", wall_s=5000, app_only=True),))
    with pytest.raises(errors.DeployUnfinished, match=r"fra was not restarted.*you have drained"):
        await site.deploy("b")
    site.wishes = replace(site.wishes, maintenance=MaintenanceMode())
    await site.deploy("b")
    assert (site.releases, site.drained) == (["b", "b"], {"ams"})
    assert site.wishes.maintenance
    assert "ams stays drained" in site.cautions


@pytest.mark.slow
async def test_rollback_goes_back_one_release_each_time_without_a_migration(site: Site) -> None:
    await site.deploy("b")
    assert (await site.deploys().rollback()).release == "a"
    assert site.story == "drain ams, a ams, undrain ams, drain fra, a fra, undrain fra"
    assert "undoes no migration" in site.cautions
    with pytest.raises(errors.NoEarlierRelease, match="a is the oldest"):
        await site.deploys().rollback()


@pytest.mark.slow
async def test_a_rollback_that_loses_a_machine_at_any_command_goes_back_only_one_release(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def roll_back(lives: int) -> bool:
        """Repeat the command if it says so.  Return whether fra was lost."""
        site = Site(monkeypatch)
        for host in site.hosts.values():
            host.current = host.passed = "c"
            host.built, host.record = {*"abc"}, '{"serial": 1, "history": ["a", "b", "c"]}'
        run, sent = site.hosts["fra"].run, count()

        async def run_until_cut(command: str, **_: object) -> RemoteCommandResult:
            if next(sent) == lives:
                raise errors.HostUnreachable("fra: lost the SSH connection")
            return await run(command)

        monkeypatch.setattr(site.hosts["fra"], "run", run_until_cut)
        try:
            await site.deploys().rollback()
        except errors.DeployUnfinished:
            await site.deploys().rollback()
        assert (site.releases, site.drained) == (["b", "b"], set()), lives
        return next(sent) > lives

    lives = 0
    while await roll_back(lives):
        lives += 1
    assert lives > 10


async def test_a_rollback_that_no_machine_has_recorded_is_no_success(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(monkeypatch)

    def fill_disk(name: str) -> None:
        run = site.hosts[name].run

        async def run_until_full(command: str, **_: object) -> RemoteCommandResult:
            is_full = '"history"' in command and '"b"' not in command
            return RemoteCommandResult(1, "", "No space left") if is_full else await run(command)

        monkeypatch.setattr(site.hosts[name], "run", run_until_full)

    for name, host in site.hosts.items():
        host.current = host.passed = "b"
        host.built, host.record = {*"ab"}, '{"serial": 1, "history": ["a", "b"]}'
        fill_disk(name)
    with pytest.raises(errors.DeployUnfinished, match="a failed deploy may return to b"):
        await site.deploys().rollback()
    assert site.history == ["a", "b"]


@pytest.mark.slow
async def test_a_machine_that_was_down_stays_drained_until_it_has_caught_up(site: Site) -> None:
    site.hosts["fra"].is_off = True
    with pytest.raises(errors.MachineLeftOut, match="--without fra") as refusal:
        await site.deploy("b")
    assert refusal.value.changed_nothing
    assert site.story == ""
    with pytest.raises(errors.MachineLeftOut, match="fra did not get it"):
        await site.deploy("b", "fra")
    assert "ams: there is a gap" in site.cautions
    assert [(each.machine, each.is_behind) for each in site.wishes.drains] == [("fra", True)]
    site.hosts["fra"].is_off = False

    async def nothing() -> None: ...

    await restart_drained(site.cluster_dir, "fra", nothing, report=site.news.append, connect=site.connect)
    assert site.drained == {"fra"}
    site.events.clear()
    assert await catch_up_machines(site.cluster_dir, report=site.news.append, connect=site.connect) == ["fra"]
    assert site.story == "build fra, b fra, undrain fra"
    assert await catch_up_machines(site.cluster_dir, report=site.news.append, connect=site.connect) == []


@pytest.mark.slow
async def test_catching_up_does_not_finish_somebody_s_deploy(site: Site) -> None:
    site.lives = 9
    with pytest.raises(Killed):
        await site.deploy("b")
    assert await catch_up_machines(site.cluster_dir, report=site.news.append, connect=site.connect) == []
    assert site.releases == ["b", "a"]
    assert "run `flightmode deploy`" in site.cautions


async def test_a_restart_that_breaks_the_application_leaves_it_drained(site: Site) -> None:
    async def act() -> None:
        site.broken ^= {"ams"}
        site.events.append("act")

    site.events.clear()
    with pytest.raises(errors.ReleaseUnhealthy, match="ImportError"):
        await restart_drained(site.cluster_dir, "ams", act, report=site.news.append, connect=site.connect)
    with pytest.raises(errors.DeployUnfinished, match="customers need it"):
        await restart_drained(site.cluster_dir, "fra", act, report=site.news.append, connect=site.connect)
    await restart_drained(site.cluster_dir, "ams", act, report=site.news.append, connect=site.connect)
    assert site.story == "drain ams, act, act, undrain ams"


async def test_a_second_deploy_and_an_unprovisioned_machine_are_refused(site: Site) -> None:
    site.hosts["fra"].is_locked = True
    with pytest.raises(errors.DeployBusy, match="jo@laptop is deploying") as refusal:
        await site.deploy("b")
    assert refusal.value.changed_nothing
    site.hosts["fra"].is_locked = site.hosts["fra"].is_set_up = False
    with pytest.raises(errors.RequestWrong, match="fra is not set up"):
        await site.deploy("b")
    for without in (["wit"], ["ams", "fra"]):
        with pytest.raises(errors.RequestWrong, match=r"choose from|leaves no machine"):
            await site.deploy("b", *without)
    assert site.story == ""


@pytest.mark.slow
async def test_web_sockets_are_closed_but_an_entry_that_still_sends_stops_it(site: Site) -> None:
    config = site.cluster_dir.config
    hasty = config.model_copy(update={"app": config.app.model_copy(update={"stop_s": 0})})
    site.cluster_dir, site.web_sockets = replace(site.cluster_dir, config=hasty), 1
    await site.deploy("b")
    assert "Continuing, although ams still handles 1 request or WebSocket" in site.cautions
    site.deaf = "ams"
    with pytest.raises(errors.DeployUnfinished, match="ams may still get requests"):
        await site.deploy("c")
    assert site.releases == ["b", "b"]


@pytest.mark.slow
async def test_the_first_deploy_needs_no_entry_that_is_up(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(monkeypatch)
    site.silent, site.broken = "ams fra", {"a"}
    with pytest.raises(errors.ReleaseUnhealthy, match="ams has no release"):
        await site.deploy("a")
    await site.deploy("b")
    assert site.releases == ["b", "b"]
    assert "No entry reports" in site.cautions
    # A silent entry may serve customers all the same.
    with pytest.raises(errors.DeployUnfinished, match="customers need it"):
        await site.deploy("c")


async def test_without_an_entry_it_says_that_there_is_a_gap(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site = Site(monkeypatch, WITHOUT_ENTRY)
    await site.deploy("a")
    assert site.cautions == ""
    await site.deploy("b")
    assert site.story == f"{BUILT}, b ams, b fra"
    assert site.cautions.count("there is a gap") == 2


@pytest.mark.slow
async def test_the_user_s_command_runs_for_each_drained_machine(site: Site, tmp_path: Path) -> None:
    log = tmp_path / "log"
    words = ["sh", "-c", f"echo {{name}}={{host}} >> {log}; [ {{name}} != $0 ]"]
    with pytest.raises(errors.DeployUnfinished, match="failed for fra, with exit status 1"):
        await site.deploys().deploy_by_command([*words, "fra"])
    assert site.story == "drain ams, undrain ams, drain fra"
    with pytest.raises(errors.RequestWrong, match="not an executable"):
        await site.deploys().deploy_by_command([str(tmp_path / "missing"), "{host}"])
    assert site.story == ""
    await site.deploys().deploy_by_command([*words, "none"])
    assert site.story == "undrain fra, drain ams, undrain ams"
    assert log.read_text().split() == ["ams=10.0.0.1", *["fra=10.0.0.2"] * 2, "ams=10.0.0.1"]


async def test_secrets_that_were_not_installed_are_told(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(owner_files, "build_app_environment", lambda *_: {"KEY": "new"})
    site.hosts["fra"].differs = ENVIRONMENT
    await site.deploy("b")
    assert site.cautions.startswith("fra has other secrets than this computer")


async def test_a_machine_that_an_old_toml_lacks_is_told(site: Site) -> None:
    entry = site.cluster_dir.config.entry.model_copy(update={"machines": ("ams",)})
    site.cluster_dir = replace(site.cluster_dir, config=site.cluster_dir.config.model_copy(update={"entry": entry}))
    await site.deploy("b")
    assert "fra serves customers, but is not changed" in site.cautions
