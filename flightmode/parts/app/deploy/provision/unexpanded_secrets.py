"""Warns of the secrets whose value changes after an upgrade.

0.3.0 and ce759504 installed `${NAME}` in the secrets file as plain text.  It is now replaced by that variable's value.
"""

import io
from collections.abc import Sequence
from pathlib import Path

from dotenv import dotenv_values

from flightmode.config.derived.app_machine_selection import app_machines, find_staging_machine
from flightmode.errors import DeployUnfinished
from flightmode.model.app.app_paths import PRODUCTION, STAGING, AppInstance
from flightmode.model.text.text_file import decode_text_file
from flightmode.operations.clients.ssh import connect_to_hosts
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.machines.provision.environment import render_environment_line
from flightmode.parts.app.machines.provision.secret_references import has_references
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.remote.port import RemoteHost


async def warn_of_changing_secrets(cluster_dir: ClusterDir, hosts: Sequence[DesiredHost], report: Report) -> None:
    """Warn of each such variable on these hosts, without its value.  Raises DeployUnfinished, HostUnreachable."""
    config = cluster_dir.config
    sites = (
        (config.app.secrets_file, PRODUCTION, app_machines(config), "provision"),
        (config.app.staging.secrets_file, STAGING, (find_staging_machine(config),), "deploy --staging"),
    )
    for path, instance, machines, verb in sites:
        lines = {} if path is None else _render_unexpanded_lines(cluster_dir.home / path)
        if not lines:
            continue
        async with connect_to_hosts(cluster_dir, [host for host in hosts if host.name in machines]) as remotes:
            installed = [await _read_environment(name, remote, instance) for name, remote in remotes.items()]
        if names := [name for name, line in lines.items() if any(f"\n{line}" in text for text in installed)]:
            report(
                Caution(
                    f"{path}: the value of {', '.join(names)} changes with `flightmode {verb}`. "
                    "So far, the application gets ${NAME} as text. It will get that variable's value. "
                    "To keep the text, write ${:-$}{NAME}."
                )
            )


def _render_unexpanded_lines(path: Path) -> dict[str, str]:
    """Return the line that those releases have installed for each variable with a reference."""
    try:
        text = decode_text_file(path.read_bytes())
    except OSError, ValueError:
        # Such a file changes no value, because the command that would install it refuses it.
        return {}
    written = dotenv_values(stream=io.StringIO(text), interpolate=False)
    return {
        name: render_environment_line(name, value) for name, value in written.items() if value and has_references(value)
    }


async def _read_environment(machine: str, remote: RemoteHost, instance: AppInstance) -> str:
    path = instance.environment_file
    result = await remote.run(f"[ ! -e {path} ] || cat {path}")
    if result.status != 0:
        raise DeployUnfinished(f"{machine} can't read {path}: {result.err.strip()}")
    return result.out
