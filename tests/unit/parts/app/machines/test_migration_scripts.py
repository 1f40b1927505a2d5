"""Tests the shell commands of a guarded or paused migration, and of a switch that ends a hold, in a real shell."""

import json
from pathlib import Path

import pytest

from flightmode.config import Config, parse_config
from flightmode.model.app.app_paths import WEB_UNIT
from flightmode.model.hosts.host_process_releases import CURRENT
from flightmode.parts.app.deploy.migration_steps import GrantHold, ReadMigrationEvents, run_migration
from flightmode.parts.app.deploy.steps import switch_release
from flightmode.parts.app.machines import lock_scripts
from flightmode.parts.app.migration.events import EventKind, GuardSettings, MigrationEvent
from flightmode.remote.system_python import SYSTEM_PYTHON
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY, WITHOUT_ENTRY
from tests.unit.parts.app.machines.scratch import UID, Scratch

GUARD = "0123abcd"
CONFIG = parse_config(WITH_ENTRY, name="it")
INCOMPATIBLE = MigrationEvent(EventKind.INCOMPATIBLE, "drops or renames shop_order.note", 1)
_SYSTEMD_RUN = '#!/bin/sh\necho "$@" > $MACHINE/words\nshift $(($# - 2))\n$1 >> $MACHINE/app/output.log'
_GUARD_PROGRAM = f"""#!/bin/sh
printf '%s' "$4" > $MACHINE/settings
printf '%s' "$EVENTS" >> $MACHINE/run/migration-{GUARD}.events
shift 4
exec "$@"
"""
_HOST_PYTHON = """#!/bin/sh
case "$*" in
    *"/hold end") echo "end hold" >> $MACHINE/calls; exit ${HOLD_STATUS:-0};;
    *"def wait_until_healthy("*) echo check >> $MACHINE/calls; exit ${CHECK_STATUS:-0};;
    *"def restart_workers("*) echo workers >> $MACHINE/calls;;
esac
"""


@pytest.fixture
def machine(tmp_path: Path) -> Scratch:
    made = Scratch(tmp_path)
    made.root.mkdir()
    (tmp_path / "run").mkdir()
    (tmp_path / "flightmode").symlink_to(tmp_path)
    made.program("bin/systemd-run", _SYSTEMD_RUN)
    made.program("bin/python3", _GUARD_PROGRAM)
    return made


def build_config(command: str, text: str = WITH_ENTRY) -> Config:
    return parse_config(text.replace('migrate = "migrate"', f"migrate = {json.dumps(command)}"), name="it")


def migrate(machine: Scratch, config: Config, guard: str = GUARD, *, is_paused: bool = False) -> tuple[int, str]:
    script = run_migration(config, "b", "b.7", guard, is_paused=is_paused)
    script = script.replace(str(CURRENT), f"{machine.home}/flightmode")
    result = machine.sh(f"set -e\n{script}")
    return result.status, result.out + result.err


def read_markers(machine: Scratch) -> dict[str, str]:
    markers = (machine.root / name for name in ("migrated", "incompatible"))
    return {marker.name: marker.read_text() for marker in markers if marker.exists()}


def test_the_repair_of_a_half_done_migration_counts_as_incompatible_once(machine: Scratch) -> None:
    machine.environment["EVENTS"] = f"{INCOMPATIBLE.encode()}\n"
    assert migrate(machine, build_config("false"))[0] == 1
    machine.environment["EVENTS"] = ""
    assert migrate(machine, build_config("true"))[0] == 0
    assert read_markers(machine) == {"migrated": "b.7\n", "incompatible": "b.7\n"}
    (machine.root / "incompatible").write_text("a.1\n")
    assert migrate(machine, build_config("true"))[0] == 0
    assert read_markers(machine)["incompatible"] == "a.1\n"


def test_the_guard_gets_its_settings_and_the_command_as_it_was_written(machine: Scratch) -> None:
    earlier_file = machine.home / "run/migration-ffff.events"
    earlier_file.touch()
    assert migrate(machine, build_config("""echo "it's" '$HOME' && echo $PGOPTIONS""")) == (0, "")
    assert (machine.root / "output.log").read_text() == "it's $HOME\n-c lock_timeout=2000\n"
    settings = GuardSettings(**json.loads((machine.home / "settings").read_text()))
    assert (settings.budget_s, settings.fallback_option, settings.can_hold) == (2.0, "-c lock_timeout=2000", True)
    assert f"--property=ReadWritePaths={settings.events_file} " in (machine.home / "words").read_text()
    assert Path(settings.events_file).stat().st_uid == UID
    assert Path(settings.grant_file).read_text() == ""
    assert not earlier_file.exists()


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("event", "toml", "markers"),
    [
        (INCOMPATIBLE, WITH_ENTRY, ["migrated", "incompatible"]),
        (INCOMPATIBLE, WITHOUT_ENTRY, ["migrated"]),
        (MigrationEvent(EventKind.HOLD, INCOMPATIBLE.text, 1), WITH_ENTRY, ["migrated"]),
        (MigrationEvent(EventKind.NEWS, INCOMPATIBLE.encode()), WITH_ENTRY, ["migrated"]),
    ],
    ids=["committed", "without an entry", "only held", "quoted"],
)
def test_a_migration_prints_its_events_and_marks_an_incompatible_schema(
    machine: Scratch, event: MigrationEvent, toml: str, markers: list[str]
) -> None:
    machine.environment["EVENTS"] = f"{event.encode()}\n"
    assert migrate(machine, build_config("true", toml)) == (0, f"{event.encode()}\n")
    assert read_markers(machine) == dict.fromkeys(markers, "b.7\n")


@pytest.mark.parametrize("is_paused", [False, True])
@pytest.mark.parametrize("events", [f"{INCOMPATIBLE.encode()}\n", ""], ids=["after a commit", "before"])
def test_a_failed_migration_is_not_marked_as_done(machine: Scratch, events: str, is_paused: bool) -> None:
    machine.environment["EVENTS"] = events
    assert migrate(machine, build_config("echo broken; exit 3"), is_paused=is_paused) == (1, "broken\n")
    assert read_markers(machine) == {"migrated": "b.7-begun\n"} | ({"incompatible": "unfinished\n"} if events else {})


def test_a_migration_that_fails_after_asking_for_a_hold_is_marked_as_guarded(machine: Scratch) -> None:
    machine.environment["EVENTS"] = f"{MigrationEvent(EventKind.HOLD, INCOMPATIBLE.text, 1).encode()}\n"
    assert migrate(machine, build_config("false"))[0] == 1
    assert read_markers(machine) == {"migrated": "b.7-guarded\n"}


def test_a_paused_migration_has_no_lock_timeout_and_counts_as_incompatible(machine: Scratch) -> None:
    config = build_config("echo options: ${PGOPTIONS-}", WITHOUT_ENTRY)
    assert migrate(machine, config, is_paused=True) == (0, "")
    assert (machine.root / "output.log").read_text() == "options:\n"
    settings = GuardSettings(**json.loads((machine.home / "settings").read_text()))
    assert (settings.is_paused, settings.can_hold) == (True, True)
    assert read_markers(machine) == {"migrated": "b.7\n", "incompatible": "b.7\n"}


@pytest.mark.parametrize(
    ("pools", "size"),
    [
        ("", 20),
        ("[proxy]\nshards = 2", 10),
        ("[proxy.databases.app]\npool_size = 5", 5),
        ("[proxy.databases.app]\npool_size = 5\n[proxy.users.app]\npool_size = 3", 3),
    ],
)
def test_the_guard_learns_the_size_of_its_pool(machine: Scratch, pools: str, size: int) -> None:
    assert migrate(machine, build_config("true", f"{WITH_ENTRY}\n{pools}")) == (0, "")
    assert json.loads((machine.home / "settings").read_text())["pool_size"] == size


def test_only_the_owner_of_the_lock_reads_events_and_grants_a_hold(machine: Scratch) -> None:
    (machine.home / "run/owner").write_text("order-7 the cluster\n")
    (machine.home / f"run/migration-{GUARD}.events").write_text("seen\nnew\n")
    assert machine.sh(ReadMigrationEvents(GUARD, 5).render(CONFIG, "order-7")).out == "new\n"
    assert machine.sh(GrantHold(GUARD, 2).render(CONFIG, "order-7")).status == 0
    assert machine.sh(GrantHold(GUARD, 3).render(CONFIG, "order-6")).status == lock_scripts.BUSY
    assert (machine.home / f"run/migration-{GUARD}.grant").read_text() == "2\n"


STARTED = f"stop {WEB_UNIT}, restart {WEB_UNIT}, check"


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("failing", "calls"),
    [
        ("NOTHING", f"{STARTED}, end hold, workers, check"),
        ("HOLD_STATUS", f"{STARTED}, end hold, workers, check"),
        ("STOP_STATUS", f"{STARTED}, end hold, workers, check".replace(",", f", kill --signal=KILL {WEB_UNIT},", 1)),
        ("CHECK_STATUS", STARTED),
    ],
)
def test_a_switch_ends_the_hold_when_the_web_server_answers_and_starts_the_workers_later(
    machine: Scratch, failing: str, calls: str
) -> None:
    (machine.home / "units/flightmode-worker-mail.service").touch()
    (machine.root / "releases/b").mkdir(parents=True)
    systemctl = 'case $1 in stop|kill|restart) echo "$@" >> $MACHINE/calls;; esac\n[ $1 != stop ] || exit $STOP_STATUS'
    machine.program("bin/systemctl", f"#!/bin/sh\n{systemctl}")
    machine.program("bin/host-python", _HOST_PYTHON)
    machine.environment |= {"STOP_STATUS": "0", failing: "1"}
    script = switch_release(CONFIG, "b", ends_hold=True).replace(SYSTEM_PYTHON, "host-python")
    result = machine.sh(f"set -e\n{script}")
    assert result.err == ""
    assert ", ".join((machine.home / "calls").read_text().splitlines()) == calls
    assert (result.status == 0) == (machine.root / "passed").exists() == (failing != "CHECK_STATUS")
