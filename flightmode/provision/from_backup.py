"""Plans a new cluster that starts from a backup instead of an empty database."""

import shlex
from dataclasses import replace

from flightmode.config import Config, locations_of
from flightmode.config.derive import bootstrap_of
from flightmode.errors import RequestWrong
from flightmode.provision.desired import FENCE
from flightmode.provision.plan import Plan, Step
from flightmode.provision.units import PROGRAM


def from_backup(config: Config, plans: list[Plan], at: str | None) -> list[Plan]:
    """Add a restore to the first database node's plan, before its PostgreSQL starts.

    `at` is a time with its zone, or None for the newest.
    Raises RequestWrong if a cluster already runs.
    """
    name = bootstrap_of(config)
    return [_restoring(config, each, at) if each.name == name else each for each in plans]


def _restoring(config: Config, plan: Plan, at: str | None) -> Plan:
    starts = [step.title for step in plan.steps]
    if f"start {FENCE}" not in starts:
        text = f"{plan.name} is already running: only a new cluster can start from a backup"
        raise RequestWrong(text, hint="flightmode restore --help")
    place = starts.index(f"start {FENCE}")
    steps = (*plan.steps[:place], restore_step(config, plan.name, at), *plan.steps[place:])
    return replace(plan, steps=steps)


def restore_step(config: Config, name: str, at: str | None) -> Step:
    """Build the restore step.

    It keeps an existing database, so an interrupted run can continue.
    """
    words = [PROGRAM, "restore", "--as-database", "--node", name]
    words += [] if at is None else ["--at", at]
    there = shlex.quote(str(locations_of(config, name).data_dir / "PG_VERSION"))
    kept = f"echo 'a database already exists, and is kept: {name}'"
    command = f"if [ -e {there} ]; then {kept}; else {shlex.join(words)}; fi"
    return Step("restore the database from the backup", command, tells=True, lasts=True)
