"""Plans a new cluster that starts from a backup instead of an empty database."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from flightmode.backups.pgbackrest.ancestry import ANCESTRY_FILE
from flightmode.config import Config, locations_of
from flightmode.config.derived.derive_entry_site import site_of
from flightmode.config.derived.derived_values import bootstrap_node_name
from flightmode.errors import RequestWrong
from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.postgres.settings import STARTED
from flightmode.provision.desired.desired_state import FENCE
from flightmode.provision.desired.systemd_units import PROGRAM
from flightmode.provision.plan import HostPlan, ProvisionStep
from flightmode.shell_template import sh

_TITLE: Final = "restore the database from the backup"


@dataclass(frozen=True, slots=True)
class BackupStartPoint:
    """The point in the backups from which a new cluster starts."""

    at: str | None
    """A time with its zone.  None means the newest state."""
    backups_of: str | None = None
    """The stanza that the operator has named."""
    zone: str | None = None
    """The operator's time zone, in which the node then prints times."""
    drop_commits: bool = False
    """The operator gives up the witness's commits that can't be added."""
    is_production_gone: bool = False
    """The operator says so.  No look can tell a lost machine from one that is out of reach."""


def refuse_traffic_steering(config: Config) -> None:
    """Raise RequestWrong if the new cluster would steer the site's customers.

    Only the user knows whether it replaces production, or is an exercise.
    """
    site = site_of(config)
    if site is None or (site.ttl_s is None and site.floating is None):
        return
    what = "change the DNS records" if site.floating is None else "take the address"
    raise RequestWrong(
        f"the new cluster would {what} of {site.domains[0]}, and your customers would write into "
        "it.\n"
        "If production is gone, type the command again with --take-web-traffic.\n"
        "For an exercise, remove [entry] from its flightmode.toml.",
        hint="flightmode explain everything-is-gone",
        changed_nothing=True,
    )


def refuse_scheduled_jobs(config: Config) -> None:
    """Raise RequestWrong if the new cluster would run jobs, perhaps beside production."""
    if names := (*config.jobs, *config.app.run_once):
        raise RequestWrong(
            f"the new cluster would run your jobs ({', '.join(names)}), also if production "
            "still runs them.\n"
            "If production is gone, type the command again with --run-jobs.\n"
            "For an exercise, remove the [jobs] tables from its flightmode.toml, and also the "
            "workers that app.run_once names.",
            hint="flightmode explain everything-is-gone",
            changed_nothing=True,
        )


def refuse_uploads_bucket(config: Config) -> None:
    """Raise RequestWrong if the new cluster's application would get a bucket that production may still use."""
    if config.uploads.bucket:
        raise RequestWrong(
            f"the new cluster's application could overwrite and delete your customers' files in "
            f"{config.uploads.bucket}.\n"
            "If production is gone, type the command again with --take-web-traffic --run-jobs.\n"
            "For an exercise, remove [uploads] from its flightmode.toml.",
            hint="flightmode explain everything-is-gone",
            changed_nothing=True,
        )


def add_restore_to_plans(config: Config, plans: list[HostPlan], backup: BackupStartPoint) -> list[HostPlan]:
    """Add a restore to the first database node's plan, before its PostgreSQL starts.

    Raises RequestWrong if a cluster already runs.
    """
    name = bootstrap_node_name(config)
    restore = restore_step(config, name, backup)
    return [insert_before_first_start(each, restore) if each.name == name else each for each in plans]


def insert_before_first_start(plan: HostPlan, *steps: ProvisionStep) -> HostPlan:
    """Add steps just before PostgreSQL's first start.  Raises RequestWrong if it already runs."""
    if (place := plan.find_start(FENCE)) is None:
        text = (
            f"{plan.name} is already running: only a new cluster can start from a backup. If this "
            "command was interrupted, its restore is complete: run it again without --from-backup"
        )
        raise RequestWrong(text, hint="flightmode restore --help")
    return replace(plan, steps=(*plan.steps[:place], *steps, *plan.steps[place:]))


def restore_step(config: Config, name: str, backup: BackupStartPoint) -> ProvisionStep:
    """Build the restore step.  It keeps an existing database, so an interrupted run can continue.

    Restored data that was never started is left to the restore, which compares the options.
    """
    words = [PROGRAM, "restore", "--as-database", "--node", name]
    words += [] if backup.at is None else ["--at", backup.at]
    words += [] if backup.backups_of is None else ["--backups-of", backup.backups_of]
    words += ["--drop-commits"] if backup.drop_commits else []
    data_dir = locations_of(config, name).data_dir
    is_other = (
        t"[ -e {data_dir}/PG_VERSION ] && {{ [ ! -e {data_dir / ANCESTRY_FILE} ] || [ -e {data_dir / STARTED} ]; }}"
    )
    kept = f"a database already exists on {name}, and is kept: nothing was restored"
    command = sh(t"if {is_other}; then echo {kept}; else {words}; fi")
    # The operator's command wraps these lines.
    command = f"export FLIGHTMODE_WRAP=0; {command}"
    if backup.zone is not None:
        command = sh(t"[ ! -f /usr/share/zoneinfo/{backup.zone} ] || export TZ={backup.zone}; {command:raw}")
    return ProvisionStep(_TITLE, command, tells=True, lasts=True)


def extract_restore_output(steps: Iterable[ProvisionProgress]) -> list[str]:
    """Return the lines that the restore has printed.  Later steps have scrolled them away."""
    return [line for each in steps if each.title == _TITLE for line in each.said.splitlines()]
