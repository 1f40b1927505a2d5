"""Tests a deploy whose migration needs a hold or a pause, or is stopped by its guard."""

import asyncio
import re
from dataclasses import replace

import pytest

from flightmode import errors
from flightmode.parts.app.deploy import guarded_migration
from flightmode.parts.app.migration.events import ABANDONED, STOPPED, UNREPEATABLE
from flightmode.parts.app.release.archive import PackedRelease
from flightmode.remote.port import RemoteCommandResult
from tests.unit.parts.app.deploy.two_machines import Site

BUILT = "build ams, build fra"
STOPPED_TASKS = f"{BUILT}, stop tasks ams, stop tasks fra"
CHANGE = "drops or renames shop_order.note"


@pytest.fixture
def shop(site: Site) -> Site:
    """Both machines have workers, and the next migration drops a column."""
    site.incompatible_change = CHANGE
    for host in site.hosts.values():
        host.workers = "installed"
    return site


def is_at_rest(site: Site) -> bool:
    return not site.drained and all((host.hold, host.workers) == ("", "installed") for host in site.hosts.values())


async def deploy_with_pause(site: Site) -> None:
    await replace(site.deploys(), pauses=True).deploy_commit(PackedRelease("b", "b", "", b"source"))


async def test_an_incompatible_migration_commits_in_a_hold_and_all_machines_switch_at_once(shop: Site) -> None:
    await shop.deploy("b")
    assert shop.story == f"{STOPPED_TASKS}, hold ams, hold fra, migrate, b ams, open ams, b fra, open fra"
    assert f"the migration {CHANGE}, so the running release must wait" in shop.news
    assert (shop.history, shop.gaps, shop.cautions) == (["a", "b"], 0, "")
    assert is_at_rest(shop)


@pytest.mark.slow
async def test_the_next_compatible_migration_needs_no_hold(site: Site) -> None:
    site.incompatible_change = CHANGE
    await site.deploy("b")
    site.incompatible_change = ""
    await site.deploy("c")
    assert site.story == f"{BUILT}, migrate, drain ams, c ams, undrain ams, drain fra, c fra, undrain fra"


@pytest.mark.parametrize("change", [CHANGE, ""])
async def test_a_pause_lasts_from_before_the_migration_until_the_switch(shop: Site, change: str) -> None:
    shop.incompatible_change = change
    await deploy_with_pause(shop)
    assert shop.story == f"{STOPPED_TASKS}, pause ams, pause fra, migrate, b ams, open ams, b fra, open fra"
    assert (shop.gaps, shop.cautions) == (0, "")
    assert is_at_rest(shop)


async def test_only_a_pause_grants_any_number_of_holds(shop: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(guarded_migration, "MOST_TRIES", 0)
    with pytest.raises(errors.MigrationFailed, match="requests could not be held"):
        await shop.deploy("b")
    await deploy_with_pause(shop)
    assert shop.history == ["a", "b"]


@pytest.mark.slow
async def test_a_pause_ends_when_its_migration_fails(shop: Site) -> None:
    shop.broken = {"migrate"}
    with pytest.raises(errors.MigrationFailed):
        await deploy_with_pause(shop)
    assert shop.story == f"{STOPPED_TASKS}, pause ams, pause fra, open ams, open fra"
    assert is_at_rest(shop)


@pytest.mark.slow
async def test_a_stopped_migration_ends_its_hold_and_gives_the_cause_without_the_traceback(shop: Site) -> None:
    cause = "it has kept customers waiting for too long, in `CREATE INDEX ON shop_order (note)`"
    shop.broken = {"migrate"}
    shop.migration_error = f"Traceback (most recent call last):\n{STOPPED}{cause}\nBuild it concurrently."
    with pytest.raises(errors.MigrationFailed) as caught:
        await shop.deploy("b")
    assert caught.value.message.splitlines() == [
        f"the migration of b was stopped on ams: {cause}.",
        "Build it concurrently.",
        "No machine was switched.",
        "ams has a.",
        "fra has a.",
    ]
    assert caught.value.hint_text == "flightmode explain FM823"
    assert shop.story == f"{STOPPED_TASKS}, hold ams, hold fra, open ams, open fra"
    assert is_at_rest(shop)


@pytest.mark.slow
async def test_workers_that_an_earlier_deploy_left_paused_run_after_a_stopped_migration(shop: Site) -> None:
    shop.hosts["fra"].workers = "paused"
    shop.broken = {"migrate"}
    with pytest.raises(errors.MigrationFailed):
        await shop.deploy("b")
    assert "stop tasks fra" in shop.events
    assert is_at_rest(shop)


async def test_nothing_commits_if_one_entry_can_not_hold(shop: Site) -> None:
    shop.broken = {"entry@fra"}
    with pytest.raises(errors.MigrationFailed, match="requests could not be held"):
        await shop.deploy("b")
    assert shop.story == f"{STOPPED_TASKS}, hold ams, open ams"
    assert "requests can't be held on fra: the web entry does not answer" in shop.cautions
    assert is_at_rest(shop)


@pytest.mark.slow
async def test_a_machine_that_is_lost_as_the_hold_begins_does_not_keep_the_other_holding(
    shop: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = shop.hosts["fra"].run

    async def run_until_hold(command: str, stdin: bytes | None = None, **_: object) -> RemoteCommandResult:
        if "/hold " in command:
            raise errors.HostUnreachable("fra: lost the SSH connection")
        return await run(command, stdin)

    monkeypatch.setattr(shop.hosts["fra"], "run", run_until_hold)
    with pytest.raises(errors.DeployUnfinished, match="lost the connection to fra"):
        await shop.deploy("b")
    assert shop.story == f"{STOPPED_TASKS}, hold ams, open ams"


@pytest.mark.slow
async def test_a_release_that_serves_on_one_machine_stays_because_the_old_one_does_not_fit(shop: Site) -> None:
    shop.broken = {"b@fra"}
    with pytest.raises(errors.ReleaseUnhealthy, match=r"(?s)ImportError.*It was not taken back.*flightmode rollback"):
        await shop.deploy("b")
    assert shop.releases == ["b", "b"]
    assert is_at_rest(shop)
    await shop.deploys().rollback()
    assert (shop.releases, shop.history) == (["a", "a"], ["a"])


@pytest.mark.slow
async def test_a_release_that_serves_nowhere_goes_back_and_the_error_names_the_change(shop: Site) -> None:
    shop.broken = {"b"}
    with pytest.raises(errors.ReleaseUnhealthy, match=f"A committed migration {CHANGE}, so the old release may fail"):
        await shop.deploy("b")
    assert shop.releases == ["a", "a"]
    assert is_at_rest(shop)


@pytest.mark.slow
async def test_a_failover_is_not_blamed_on_the_migration(site: Site) -> None:
    site.broken = {"migrate"}
    site.migration_error = "  Applying shop.0002_size...\ndjango.db.utils.OperationalError: rolled back by a failover"
    with pytest.raises(errors.MigrationFailed, match="The migration is not at fault"):
        await site.deploy("b")


@pytest.mark.slow
async def test_a_machine_without_a_guard_asks_for_an_upgrade(site: Site) -> None:
    site.broken = {"migrate"}
    site.migration_error = "/opt/flightmode/0.4.0/bin/python3: No module named flightmode.daemon.migration_guard"
    with pytest.raises(errors.MigrationFailed, match="this machine runs an older Flightmode") as caught:
        await site.deploy("b")
    assert (caught.value.hint_text, site.releases) == ("flightmode upgrade", ["a", "a"])


@pytest.mark.slow
async def test_the_workers_resume_if_a_machine_can_not_record_the_grant(
    shop: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    fra = shop.hosts["fra"]
    run = fra.run

    async def fill_disk_in_hold(command: str, stdin: bytes | None = None, **_: object) -> RemoteCommandResult:
        if fra.hold and "deploys.json" in command:
            return RemoteCommandResult(1, "", "No space left on device")
        return await run(command, stdin)

    monkeypatch.setattr(fra, "run", fill_disk_in_hold)
    with pytest.raises(errors.DeployUnfinished, match="No space left"):
        await shop.deploy("b")
    assert shop.story == f"{STOPPED_TASKS}, hold ams, hold fra, open ams, open fra"
    assert is_at_rest(shop)


def abandon_migrations(shop: Site, monkeypatch: pytest.MonkeyPatch, count: int, *, tells_commit: bool) -> list[str]:
    """Stop the first `count` runs after the incompatible commit.  The result gets the command of each run."""
    ams = shop.hosts["ams"]
    run = ams.run
    has_read_events = asyncio.Event()
    migrations = list[str]()

    async def stop_after_commit(command: str, stdin: bytes | None = None, **_: object) -> RemoteCommandResult:
        if "incompatible" in ams.guard_events and command.endswith(f".events {len(ams.guard_events)}"):
            has_read_events.set()
        if "daemon.migration_guard" not in command:
            return await run(command, stdin)
        migrations.append(command)
        if len(migrations) > count:
            return await run(command, stdin)
        await ams._run_guard()
        shop.incompatible_change = ""
        if tells_commit:
            await has_read_events.wait()
        else:
            ams.guard_events = ""
        return RemoteCommandResult(1, f"{STOPPED}{ABANDONED}\nDeploy again.", "")

    monkeypatch.setattr(ams, "run", stop_after_commit)
    return migrations


@pytest.mark.slow
@pytest.mark.parametrize("tells_commit", [True, False])
async def test_a_migration_that_was_stopped_while_its_deploy_was_silent_is_repeated_within_the_hold(
    shop: Site, monkeypatch: pytest.MonkeyPatch, tells_commit: bool
) -> None:
    migrations = abandon_migrations(shop, monkeypatch, 1, tells_commit=tells_commit)
    await shop.deploy("b")
    assert len(migrations) == 2
    assert shop.story == f"{STOPPED_TASKS}, hold ams, hold fra, migrate, b ams, open ams, b fra, open fra"
    assert is_at_rest(shop)


def is_restricted(command: str) -> bool:
    """Whether both the guard and the connections that bypass it know of the repeat."""
    answers = {'"is_repeat": true' in command, "default_transaction_read_only=on" in command}
    (answer,) = answers
    return answer


async def test_a_migration_that_a_switchover_has_interrupted_is_repeated_with_the_restriction(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    migrations = abandon_migrations(site, monkeypatch, 1, tells_commit=False)
    await site.deploy("b")
    assert ([is_restricted(command) for command in migrations], site.releases) == ([False, True], ["b", "b"])


async def test_a_deploy_that_continues_after_a_reboot_does_not_repeat_its_migration(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    ams = site.hosts["ams"]
    run = ams.run
    migrations = list[str]()

    async def reboot_in_migration(command: str, stdin: bytes | None = None, **_: object) -> RemoteCommandResult:
        if "daemon.migration_guard" in command:
            migrations.append(command)
            if len(migrations) == 1:
                before_start = command.partition("systemd-run")[0]
                (ams.migrated,) = re.findall(r"printf '%s\\n' (\S+) > \S+/draft && .*/migrated\b", before_start)
                raise errors.HostUnreachable("ams: no answer")
        return await run(command, stdin)

    monkeypatch.setattr(ams, "run", reboot_in_migration)
    with pytest.raises(errors.DeployUnfinished):
        await site.deploy("b")
    with pytest.raises(errors.MigrationFailed, match=UNREPEATABLE):
        await site.deploy("b")
    assert (len(migrations), site.releases) == (1, ["a", "a"])
    await site.deploy("b")
    assert [is_restricted(command) for command in migrations] == [False, False]


async def test_an_interrupted_first_migration_is_repeated_only_by_a_new_deploy(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site(monkeypatch)
    ams = site.hosts["ams"]
    run = ams.run

    async def reboot_in_migration(command: str, stdin: bytes | None = None, **_: object) -> RemoteCommandResult:
        if not ams.migrated and (marker := re.search(r" (\S+-begun) >", command)):
            ams.migrated = marker[1]
            raise errors.HostUnreachable("ams: no answer")
        return await run(command, stdin)

    monkeypatch.setattr(ams, "run", reboot_in_migration)
    with pytest.raises(errors.DeployUnfinished):
        await site.deploy("a")
    with pytest.raises(errors.MigrationFailed, match=UNREPEATABLE):
        await site.deploy("a")
    assert "migrate" not in site.story
    await site.deploy("a")
    assert site.releases == ["a", "a"]


@pytest.mark.slow
async def test_a_migration_is_repeated_only_once_and_its_failure_switches_no_machine(
    shop: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    migrations = abandon_migrations(shop, monkeypatch, 3, tells_commit=False)
    with pytest.raises(errors.MigrationFailed, match="may have committed an incompatible change"):
        await shop.deploy("b")
    assert (len(migrations), shop.releases) == (2, ["a", "a"])
    assert is_at_rest(shop)
