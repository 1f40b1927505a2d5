"""Inspects a PostgreSQL on another machine, with the Flightmode that will run it there."""

import asyncio
import json
from typing import Any

from flightmode.errors import DataUnreadable, NotAdoptable, StepFailed
from flightmode.postgres.system.environment import parse_environment_file
from flightmode.provision.apply import Say, run_plans
from flightmode.provision.desired.desired_state import TOML, HostRole
from flightmode.provision.desired.systemd_units import PROGRAM
from flightmode.provision.plan import HostPlan, ProvisionStep
from flightmode.provision.release.wheels import build_release
from flightmode.remote.port import RemoteHost
from flightmode.remote.ssh import SshHost, SshLogin
from flightmode.shell_template import sh

_TAIL = 1200


async def refuse_existing_node(host: str, link: RemoteHost) -> None:
    """Raise NotAdoptable if the host is a node,
    whose agent would next start with another release."""
    if (await link.run(f"[ ! -e {TOML} ] || echo node")).out.strip() == "node":
        text = f"{host} already belongs to a Flightmode cluster"
        raise NotAdoptable(text, hint="flightmode provision --help")


async def inspect_remote_postgres(host: str, data_dir: str, login: SshLogin, say: Say) -> dict[str, Any]:
    """Run `flightmode adoptable --json` on that host, without disturbing anything that runs there.

    It installs Flightmode into /opt/flightmode, and starts nothing.  Raises HostUnreachable,
    HostRefused, StepFailed, DataUnreadable, or NotAdoptable with the reasons.
    """
    login.known_hosts.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    release = await asyncio.to_thread(build_release)
    link = await SshHost.connect(host, host, login)
    try:
        await refuse_existing_node(host, link)
        bring = ProvisionStep(f"install {release.name}", release=True)
        plan = HostPlan(host, (), (bring,), role=HostRole.DATABASE)
        await run_plans([plan], {host: link}, release, say)
        done = await link.run(sh(t"{PROGRAM} adoptable {data_dir} --json"))
        told = json.loads(done.out) if done.status == 0 else {}
        variables = told.get("environment_file")
        # Fetch them separately: they may contain keys, and the JSON is also shown on screen.
        text = (await link.run(sh(t"cat {variables}"))).out if variables else ""
    finally:
        await link.close()
    if done.status == 0:
        return {**told, "environment": parse_environment_file(text)}
    try:
        error = json.loads(done.err)["error"]
    except ValueError, KeyError:
        raise StepFailed(f"{host}: {(done.err or done.out).strip()[-_TAIL:]}") from None
    for kind in (NotAdoptable, DataUnreadable):
        if error["code"] == kind.code:
            raise kind(f"{host}: {error['message']}", hint=error["hint"])
    raise StepFailed(f"{host}: {error['message']}", hint=error["hint"])
