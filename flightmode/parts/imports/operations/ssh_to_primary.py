"""Sends a request of `flightmode import` to the primary over SSH, and passes on its progress.

The data go from the source to the primary, never through the operator's machine.  The request has
the source's password, so it travels on standard input.
"""

import asyncio
import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from typing import Any, Final

from flightmode.errors import HostUnreachable, ImportFailed, error_from_code
from flightmode.model.cluster.member import NodeKind
from flightmode.model.hosts.host_process_releases import RELEASE_PYTHON
from flightmode.operations.clients.machine_login import ssh_login_of
from flightmode.operations.database_url_and_shell import connect_to_primary
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.imports.postgres.fact_types import ImportRequest
from flightmode.provision.commands.locale_generation import build_locale_command
from flightmode.provision.desired.desired_state import ETC
from flightmode.remote.ssh import SshHost
from flightmode.remote.ssh_session import SshSession
from flightmode.shell_template import sh

_WORKER: Final = "flightmode.daemon.import_worker"
_STATUS: Final = "flightmode import --status"
_SHOWN: Final = 2000


async def run_on_primary(cluster_dir: ClusterDir, request: ImportRequest, report: Report) -> dict[str, Any]:
    """Have the primary carry out the request, and return its result.

    A cancellation stops the work, and waits for its clean-up.  A lost connection does not stop
    it.  Raises the primary's error, or HostUnreachable.
    """
    if request.action == "import":
        plan = await _send_request(cluster_dir, replace(request, action="plan"), report)
        if not plan["obstacles"] and (needed := plan.get("locales")):
            await _generate_locales(cluster_dir, needed, report)
            request = replace(request, locales=[*needed])
    return await _send_request(cluster_dir, request, report)


async def _generate_locales(cluster_dir: ClusterDir, recipes: Mapping[str, Sequence[str]], report: Report) -> None:
    """A standby without the copy's locale could not open it after a failover."""
    command = " && ".join(build_locale_command(name, *each) for name, each in recipes.items())
    for name in (x for x, node in cluster_dir.config.nodes.items() if node.kind is NodeKind.DATABASE):
        report(f"generating the locale {', '.join(recipes)} on {name}")
        host = await SshHost.connect(name, cluster_dir.host_of(name), ssh_login_of(cluster_dir, name))
        try:
            ran = await host.run(command)
        finally:
            await host.close()
        if ran.status != 0:
            text = f"{name} could not generate the source's locale: {ran.err.strip()[-_SHOWN:]}"
            raise ImportFailed(text)


async def _send_request(cluster_dir: ClusterDir, request: ImportRequest, report: Report) -> dict[str, Any]:
    async with connect_to_primary(cluster_dir) as host:
        argv = ["-P", "-m", _WORKER, f"{ETC}/flightmode.toml", host.name]
        process = await host.start_command(sh(t"exec {RELEASE_PYTHON:raw} {argv}"))
        try:
            with suppress(BrokenPipeError):
                # A worker that could not start has ended already, and its output says why.
                process.stdin.write(json.dumps(asdict(request)).encode() + b"\n")
            return await _read_result(process, host.name, report)
        except asyncio.CancelledError:
            with suppress(OSError, ImportFailed, HostUnreachable):
                process.stdin.write(b"cancel\n")
                await _read_result(process, host.name, report)
            raise
        except OSError:
            raise _build_ssh_lost_error(host.name) from None


async def _read_result(process: SshSession, node: str, report: Report) -> dict[str, Any]:
    while (line := await process.stdout.readline()).endswith(b"\n"):
        told = json.loads(line) if line.startswith(b"{") else {}
        match told:
            case {"progress": str(text)}:
                report(text)
            case {"caution": str(text)}:
                report(Caution(text))
            case {"error": {"code": code, "message": message, "hint": hint}}:
                raise error_from_code(code, message, hint)
            case {"result": dict(result)}:
                return result
    _, errors = await process.finish()
    if process.returncode is None:
        raise _build_ssh_lost_error(node)
    said = errors.decode(errors="replace").strip()
    raise ImportFailed(f"the import on {node} ended with {process.returncode}: {said[-_SHOWN:]}")


def _build_ssh_lost_error(node: str) -> HostUnreachable:
    text = f"lost the SSH connection to {node}. If that machine still runs, the import continues"
    return HostUnreachable(text, hint=_STATUS)
