"""The steps that run a migration under its guard, and that hold requests and workers meanwhile.  Pure."""

import json
from dataclasses import asdict, dataclass
from typing import Annotated, Final, Literal

from pydantic import Field

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import site_of
from flightmode.config.rules.database_owner_rules import database_owner
from flightmode.model.app.app_paths import AppInstance
from flightmode.model.app.deploy_record import RELEASE_NAME
from flightmode.model.hosts.host_process_releases import RELEASE_PYTHON
from flightmode.parts.app.machines.disk_scripts import write_atomically
from flightmode.parts.app.machines.sandbox import render_fallback_options, render_migration_limits, run_in_sandbox
from flightmode.parts.app.machines.state import BEGUN, GUARDED, UNFINISHED
from flightmode.parts.app.machines.steps import ConcurrentStep, LockedStep, Release
from flightmode.parts.app.migration import read_events
from flightmode.parts.app.migration.events import EventKind, GuardSettings
from flightmode.parts.app.release.source.build_command_wrapper import wrap_command
from flightmode.parts.app.workers.steps import RESUME_WORKERS, STOP_TASKS
from flightmode.parts.entry.haproxy import request_hold
from flightmode.parts.entry.haproxy.provision.units import RUN_DIR
from flightmode.provision.credentials.app_login_passwords import proxy_host
from flightmode.remote.system_python import module_source_argv
from flightmode.shell_template import sh

RunId = Annotated[str, Field(pattern="^[0-9a-f]{0,32}$")]
"""Names the files of one guard."""
_HOLD_EVENT: Final = f'^{{"kind": "{EventKind.HOLD}"'
_INCOMPATIBLE_EVENT: Final = f'^{{"kind": "{EventKind.INCOMPATIBLE}"'


@dataclass(frozen=True, slots=True)
class Migrate(LockedStep):
    """Run `app.migrate` in the built release, and note on the disk that this attempt has succeeded."""

    release: Release
    attempt: Annotated[str, Field(pattern=rf"^{RELEASE_NAME}\.[0-9]+$")]
    guard: RunId = ""
    """Empty if the migration needs no guard, because there are no customers."""
    is_paused: bool = False
    """Whether the user has declared a pause.  Then no lock has a time limit, and all machines switch at once."""
    is_repeat: bool = False
    """Whether an earlier run for this attempt was interrupted."""

    def render_change(self, config: Config) -> str:
        return run_migration(
            config, self.release, self.attempt, self.guard, is_paused=self.is_paused, is_repeat=self.is_repeat
        )


@dataclass(frozen=True, slots=True)
class ReadMigrationEvents(ConcurrentStep):
    """Wait up to 3 s for the events file to grow beyond `offset`, and print the new part."""

    guard: RunId
    offset: Annotated[int, Field(ge=0)]

    def render_change(self, config: Config) -> str:
        events_file = _name_file(config.app.instance, self.guard, "events")
        return sh(t"{module_source_argv(read_events)} {events_file} {self.offset}")


@dataclass(frozen=True, slots=True)
class GrantHold(ConcurrentStep):
    """Tell the guard that the hold with this number has begun."""

    guard: RunId
    number: int

    def render_change(self, config: Config) -> str:
        return sh(t"echo {self.number} > {_name_file(config.app.instance, self.guard, 'grant')}")


@dataclass(frozen=True, slots=True)
class StopTasks(ConcurrentStep):
    """Pause the workers, and wait a while for their running tasks.  It prints a line if one still runs."""

    def render_change(self, config: Config) -> str:
        return STOP_TASKS


@dataclass(frozen=True, slots=True)
class ChangeHold(ConcurrentStep):
    """Run an action of `request_hold.main`."""

    action: Literal["hold", "pause", "renew", "overdue", "end"]
    wait_s: Annotated[float, Field(ge=0, le=3600)] = 0.0
    resumes_workers: bool = False

    def render_change(self, config: Config) -> str:
        resume = f"{RESUME_WORKERS}\n" if self.resumes_workers else ""
        return resume + render_hold_action(config, self.action, self.wait_s)


def render_hold_action(config: Config, action: str, wait_s: float = 0.0) -> str:
    """Return the command for an action of `request_hold.main`."""
    arguments = [RUN_DIR, f"{config.app.instance.deploy_dir}/hold", action, *([f"{wait_s:g}"] if wait_s else [])]
    return sh(t"{[*module_source_argv(request_hold), *arguments]}")


def can_hold(config: Config) -> bool:
    """Whether requests pass a scheduler, in which they can wait."""
    site = site_of(config)
    return site is not None and site.has_scheduler


def run_migration(
    config: Config, release: str, attempt: str, guard: str = "", *, is_paused: bool = False, is_repeat: bool = False
) -> str:
    """Run `app.migrate`, and leave the markers that say so."""
    at = config.app.instance
    migrate = config.app.migrate
    command = sh(t"""[ -z "${{FLIGHTMODE_ENTER_IMAGE-}}" ] || exec "$FLIGHTMODE_ENTER_IMAGE" migrate {migrate}
exec {wrap_command(migrate)}""")
    properties = ["TimeoutStartSec=infinity"]
    before = []
    print_events = []
    has_changed = "false"
    has_asked = "false"
    if guard:
        settings = _build_guard_settings(config, guard, is_paused=is_paused, is_repeat=is_repeat)
        start = ["-I", "-m", "flightmode.daemon.migration_guard", json.dumps(asdict(settings))]
        command = sh(t"exec {RELEASE_PYTHON:raw} {start} /bin/sh -c {command}")
        properties.append(f"ReadWritePaths={settings.events_file}")
        before = [
            f"rm -f {_name_file(at, '*', '*')}",
            sh(t"install -m 600 -o {at.user} -g {at.user} /dev/null {settings.events_file}"),
            sh(t": > {settings.grant_file}"),
        ]
        has_asked = sh(t"grep -q {_HOLD_EVENT} {settings.events_file}")
        if settings.can_hold:
            has_changed = sh(t"grep -q {_INCOMPATIBLE_EVENT} {settings.events_file}")
        # This comes last, because it fails if the deploy's connection has closed.
        print_events = [sh(t"head -c 65536 {settings.events_file}")]
    script = f"{render_migration_limits(config, is_paused=is_paused, is_repeat=is_repeat)}\n{command}"
    mark_as_unfinished = f"if {has_changed}; then\n{write_atomically(at, at.incompatible_marker, UNFINISHED)}\nfi"
    mark_as_guarded = f"if {has_asked}; then\n{write_atomically(at, at.migrated_marker, attempt + GUARDED)}\nfi"
    after_failure = f"{mark_as_unfinished}\n{mark_as_guarded}" if guard else ":"
    run = run_in_sandbox(config, at.migrate_unit, release, script, properties, after_failure)
    is_unfinished = sh(t"grep -qsx {UNFINISHED} {at.incompatible_marker}")
    is_incompatible = "true" if is_paused else f"{has_changed} || {is_unfinished}"
    mark_as_incompatible = f"if {is_incompatible}; then\n{write_atomically(at, at.incompatible_marker, attempt)}\nfi"
    mark_as_migrated = write_atomically(at, at.migrated_marker, attempt)
    mark_as_begun = write_atomically(at, at.migrated_marker, attempt + BEGUN)
    return "\n".join((*before, mark_as_begun, run, mark_as_incompatible, mark_as_migrated, *print_events))


def _build_guard_settings(config: Config, guard: str, *, is_paused: bool, is_repeat: bool) -> GuardSettings:
    at = config.app.instance
    return GuardSettings(
        proxy_host=proxy_host(config),
        proxy_port=config.proxy.port,
        budget_s=config.app.lock_timeout_s,
        fallback_option=render_fallback_options(config, is_paused=is_paused, is_repeat=is_repeat),
        can_hold=is_paused or can_hold(config),
        events_file=_name_file(at, guard, "events"),
        grant_file=_name_file(at, guard, "grant"),
        is_paused=is_paused,
        is_repeat=is_repeat,
        pool_size=_find_pool_size(config),
    )


def _find_pool_size(config: Config) -> int:
    proxy = config.proxy
    database = config.app.database
    overrides = (proxy.users.get(database_owner(config, database)), proxy.databases.get(database))
    size = next((pool.pool_size for pool in overrides if pool and pool.pool_size), proxy.pool_size)
    return size // proxy.shards


def _name_file(at: AppInstance, guard: str, kind: str) -> str:
    return f"{at.deploy_dir}/migration-{guard}.{kind}"
