"""The shell commands that run the user's code once, as in a build or a migration.  Pure.

The code runs in a transient unit with the same user, variables and restrictions as the application's own units.
"""

from collections.abc import Sequence
from typing import Final

from flightmode.config import Config
from flightmode.model.app.app_paths import AppInstance
from flightmode.parts.app.machines.image_access import list_container_properties
from flightmode.parts.app.machines.provision.temporary_files import render_disk_tmp
from flightmode.parts.app.machines.provision.units import render_sandbox
from flightmode.parts.app.machines.run_image import ENTRYPOINT_S, ENTRYPOINT_S_VARIABLE
from flightmode.program_files import render_program
from flightmode.shell_template import sh

BUILD_S: Final = 1800
BUILD_LIMITS: Final = (
    *(f"TimeoutStartSec={BUILD_S}", "Nice=19", "CPUWeight=10", "OOMScoreAdjust=1000"),
    *("IOSchedulingClass=best-effort", "IOSchedulingPriority=7"),
)
"""The unit properties that make a build yield to the running application and to PostgreSQL."""
SPARE_MB: Final = 500
"""The disk space that a build leaves free, because PostgreSQL may use the same disk."""
_OUTPUT_LINES: Final = 1000
"""Enough to reach the line above a long traceback, which names the migration."""


def run_in_sandbox(
    config: Config,
    unit: str,
    release: str,
    script: str,
    lines: Sequence[str],
    clean_up: str,
    *,
    environment_file: str = "",
) -> str:
    """Run a script in a release, and print its last lines if it fails.

    `lines` are further properties of the unit, and root runs `clean_up` after a failure.  The script runs on if the
    connection breaks.  It is passed in a file, because systemd would expand each `$` of an argument.  `systemd-run`
    waits for a oneshot unit without `--wait`, which would need D-Bus.
    """
    instance = config.app.instance
    log = instance.check_log_file if unit == instance.check_unit else instance.log_file
    sandbox_lines = map(str.strip, render_sandbox(config, environment_file).splitlines())
    properties = [line for line in sandbox_lines if line and not line.startswith("#")]
    properties += render_disk_tmp(instance, unit.removesuffix(".service")).splitlines()
    properties += ["Type=oneshot", f"StandardOutput=append:{log}", "StandardError=inherit", *lines]
    script_file = f"{instance.deploy_dir}/script"
    systemd_run = ["systemd-run", "--quiet", "--collect", f"--unit={unit}"]
    systemd_run += [f"--property={line}" for line in properties]
    return render_program(
        __file__,
        "run_in_sandbox.sh",
        script=script,
        file=script_file,
        log=log,
        systemd_run=join_with_release(instance, release, systemd_run, f"sh {script_file}"),
        free_mb=measure_free_mb(instance),
        clean_up=clean_up,
        print_log_excerpt=render_log_excerpt(log),
        at=instance,
    )


def join_with_release(instance: AppInstance, release: str, systemd_run: Sequence[str], own_command: str) -> str:
    """Complete a `systemd-run` command, so that it runs one of Flightmode's own commands in a release or an image."""
    unit = instance.containers_unit
    is_image = t"[ -f {instance.images_dir}/{release} ]"
    # A release that is no image gets a property that its sandbox has anyway, because none may be empty.
    options = " ".join(
        sh(t'--property="$({is_image} && echo {line} || echo RestrictNamespaces=yes)"')
        for line in (*list_container_properties(instance), f"Wants={unit}", f"After={unit}")
    )
    start = [instance.run_script, f"{instance.releases_dir}/{release}", own_command, "own"]
    return sh(t"{list(systemd_run)} {options:raw} {start}")


def compute_entrypoint_s(config: Config) -> float:
    """Return how long an image's ENTRYPOINT may work before it starts a command of a deploy."""
    return max(config.app.start_s, ENTRYPOINT_S)


def render_fallback_options(config: Config, *, is_paused: bool, is_repeat: bool) -> str:
    """Return the part of PGOPTIONS for a migration's connections that no guard relays."""
    options = [] if is_paused else [f"-c lock_timeout={round(config.app.lock_timeout_s * 1000)}"]
    if is_repeat:
        options.append("-c default_transaction_read_only=on")
    return " ".join(options)


def render_migration_limits(config: Config, *, is_paused: bool = False, is_repeat: bool = False) -> str:
    """Export the limits of a command that may migrate.  The proxy sets libpq's PGOPTIONS on each server."""
    options = render_fallback_options(config, is_paused=is_paused, is_repeat=is_repeat)
    export = f"""export PGOPTIONS="${{PGOPTIONS:+$PGOPTIONS }}{options}"\n""" if options else ""
    return f"{export}export {ENTRYPOINT_S_VARIABLE}={compute_entrypoint_s(config):g}"


def render_log_excerpt(log: str) -> str:
    """Print a log's last lines, and any earlier lines about a failed package, because Poetry continues after one."""
    earlier = f"head -n -{_OUTPUT_LINES} {log} | grep -aE -m 20 'PEP517 build of|pip wheel .*--use-pep517' || :"
    return f"{{ {earlier}; tail -n {_OUTPUT_LINES} {log}; }} | cut -c 1-500"


def measure_free_mb(instance: AppInstance) -> str:
    """Return a shell expression for the free space on the disk of the releases."""
    return f"$(df -B1M --output=avail {instance.root} | tail -n 1)"
