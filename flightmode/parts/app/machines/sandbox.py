"""Renders the shell that runs the user's commands in the application's sandbox.  Pure."""

from collections.abc import Sequence
from typing import Final

from flightmode.config import Config
from flightmode.model.app.app_paths import AppInstance
from flightmode.parts.app.machines.image_access import ALLOW_NAMESPACES
from flightmode.parts.app.machines.provision.temporary_files import render_disk_tmp
from flightmode.parts.app.machines.provision.units import render_sandbox
from flightmode.program_files import render_program
from flightmode.shell_template import sh

BUILD_S: Final = 1800

BUILD_LIMITS: Final = (
    *(f"TimeoutStartSec={BUILD_S}", "Nice=19", "CPUWeight=10", "OOMScoreAdjust=1000"),
    *("IOSchedulingClass=best-effort", "IOSchedulingPriority=7"),
)

SPARE_MB: Final = 500
"""What a build leaves free, because PostgreSQL may use the same disk."""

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
    """Run a script in the application's sandbox, and print its last lines if it fails.

    It runs on if the connection breaks.  It is in a file, because systemd would expand each `$` of
    an argument.  `systemd-run` waits for a oneshot unit without `--wait`, which would need D-Bus.
    """
    at = config.app.instance
    log = at.check_log_file if unit == at.check_unit else at.log_file
    given = [each.strip() for each in render_sandbox(config, environment_file).splitlines()]
    given = [each for each in given if each and not each.startswith("#")]
    given += render_disk_tmp(at, unit.removesuffix(".service")).splitlines()
    given += ["Type=oneshot", f"StandardOutput=append:{log}", "StandardError=inherit", *lines]
    file = f"{at.deploy_dir}/script"
    words = ["systemd-run", "--quiet", "--collect", f"--unit={unit}"]
    words += [f"--property={each}" for each in given]
    return render_program(
        __file__,
        "run_in_sandbox.sh",
        script=script,
        file=file,
        log=log,
        systemd_run=join_with_release(at, release, words, f"sh {file}"),
        free_mb=measure_free_mb(at),
        clean_up=clean_up,
        print_log_excerpt=render_log_excerpt(log),
        at=at,
    )


def join_with_release(at: AppInstance, release: str, systemd_run: Sequence[str], own_command: str) -> str:
    """Complete the words of `systemd-run`, so that it runs a command of Flightmode in a release of either kind."""
    for_image = t'"$([ -f {at.images_dir}/{release} ] && echo {ALLOW_NAMESPACES:raw} || echo RestrictNamespaces=yes)"'
    start = [at.run_script, f"{at.releases_dir}/{release}", own_command, "own"]
    return sh(t"{list(systemd_run)} --property={for_image} {start}")


def render_log_excerpt(log: str) -> str:
    """Print the last lines, and earlier failures of packages.  Poetry builds the other packages after those."""
    earlier = f"head -n -{_OUTPUT_LINES} {log} | grep -aE -m 20 'PEP517 build of|pip wheel .*--use-pep517' || :"
    return f"{{ {earlier}; tail -n {_OUTPUT_LINES} {log}; }} | cut -c 1-500"


def measure_free_mb(at: AppInstance) -> str:
    return f"$(df -B1M --output=avail {at.root} | tail -n 1)"
