"""Inspects a PostgreSQL on another machine, with the Flightmode that will run it there."""

import asyncio
import json
import shlex
from typing import Any

from flightmode.errors import DataUnreadable, NotAdoptable, StepFailed
from flightmode.postgres.system.environment import environment_in
from flightmode.provision.apply import Say, carry_out
from flightmode.provision.apt_install import install_command
from flightmode.provision.desired import TOML, Role
from flightmode.provision.plan import Plan, Step
from flightmode.provision.release.wheels import build
from flightmode.remote.port import Remote
from flightmode.remote.ssh import Login, SshHost

PROGRAM = "/opt/flightmode/current/bin/flightmode"
_TAIL = 1200


async def is_nobody_s(host: str, link: Remote) -> None:
    """Raise NotAdoptable if the host is a node,
    whose agent would next start with another release."""
    if (await link.run(f"[ ! -e {TOML} ] || echo node")).out.strip() == "node":
        text = f"{host} already belongs to a Flightmode cluster"
        raise NotAdoptable(text, hint="flightmode provision --help")


async def look_from_afar(host: str, data_dir: str, login: Login, say: Say) -> dict[str, Any]:
    """Run `flightmode adoptable --json` on that host, without disturbing anything that runs there.

    It installs Flightmode into /opt/flightmode, and starts nothing.  Raises HostUnreachable,
    HostRefused, StepFailed, DataUnreadable, or NotAdoptable with the reasons.
    """
    login.known_hosts.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    release = await asyncio.to_thread(build)
    link = await SshHost.connect(host, host, login)
    try:
        await is_nobody_s(host, link)
        packages = Step("install python3-venv", install_command(["python3", "python3-venv"]))
        bring = Step(f"install {release.name}", release=True)
        plan = Plan(host, (), (packages, bring), role=Role.DATABASE)
        await carry_out([plan], {host: link}, release, say)
        done = await link.run(f"{PROGRAM} adoptable {shlex.quote(data_dir)} --json")
        told = json.loads(done.out) if done.status == 0 else {}
        variables = told.get("environment_file")
        # Fetch them separately: they may contain keys, and the JSON is also shown on screen.
        text = (await link.run(f"cat {shlex.quote(variables)}")).out if variables else ""
    finally:
        await link.close()
    if done.status == 0:
        return {**told, "environment": environment_in(text)}
    try:
        error = json.loads(done.err)["error"]
    except (ValueError, KeyError):
        raise StepFailed(f"{host}: {(done.err or done.out).strip()[-_TAIL:]}") from None
    for kind in (NotAdoptable, DataUnreadable):
        if error["code"] == kind.code:
            raise kind(f"{host}: {error['message']}", hint=error["hint"])
    raise StepFailed(f"{host}: {error['message']}", hint=error["hint"])
