"""Runs a release's build on the virtual machine, while it serves.

An emulated rustc would need over an hour.  So a program that holds more memory than rustc stands in for it.
"""

import asyncio
from unittest.mock import patch

import pytest

from flightmode.errors import StepFailed
from flightmode.model.hosts.build_swap_file import SWAP_FILE
from flightmode.provision.release import rust_toolchain
from flightmode.provision.release.compile_on_host import BUILDS, compile_on_host, inspect_build_host
from flightmode.provision.release.wheels import FlightmodeRelease
from flightmode.remote.ssh import SshHost
from flightmode.remote.ssh_login import SshLogin
from hosts.file_server import serve_directory
from hosts.rust_mirror import pack_cargo_script
from hosts.virtual_machine import USER
from tests.hosts.kernel_checks import SLICE, SLOW_S, VM, ask, count_kills
from tests.hosts.machines import Founder

_CARGO = f"""#!/usr/bin/python3
import glob
held = [b"x" * (1 << 20) for _ in range(550)]
files = glob.glob("{SLICE}/*flightmode*/memory.swap.current")
print("in swap:", [each.split("/")[-2][:16] for each in files if int(open(each).read())])
raise SystemExit(7)
"""


async def _build(me: Founder, mirror: str) -> None:
    login = SshLogin(USER, 22, me.hosts.key, me.home / "known_hosts")
    remote = await SshHost.connect(VM, me.hosts.machines[VM].address, login)
    try:
        builder = await inspect_build_host(VM, remote)
        print(builder)
        assert (builder.lacks_swap, builder.reason_cannot_compile) == (True, "")
        with pytest.raises(StepFailed, match=r"(?s)status 7.*in swap: \['flightmode-build'\]"):
            await compile_on_host(builder, remote, FlightmodeRelease("next"), mirror, print)
    finally:
        await remote.close()


def check_build_with_swap(me: Founder) -> None:
    """Only the compiler swaps, nothing is killed, and the machine is as before afterwards."""
    hosts, limits = me.hosts, f"grep . {SLICE}/*flightmode*/memory.swap.max"
    mirror_dir = hosts.scratch_dir / "rust"
    pack_cargo_script(mirror_dir, _CARGO)
    before = ask(hosts, limits), count_kills(hosts)
    pins = mirror_dir / rust_toolchain.PINS.name
    with serve_directory(mirror_dir, hosts.entrance) as mirror, patch.object(rust_toolchain, "PINS", pins):
        asyncio.run(_build(me, mirror))
    hosts.until_true(VM, "! systemctl is-active flightmode-swap || ! sleep 5", within_s=SLOW_S)
    assert ask(hosts, f"find {BUILDS} -name toolchain") == ""
    assert ask(hosts, f"test ! -e {SWAP_FILE} && swapon --show") == ""
    assert (ask(hosts, limits), count_kills(hosts)) == before
