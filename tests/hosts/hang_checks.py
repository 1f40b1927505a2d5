"""Suspends services and boots one machine alone, on the hosts of a shop.  Each check returns its figures."""

import asyncio
import time
from collections.abc import Collection

from flightmode.model.app.app_paths import WEB_UNIT
from flightmode.model.web.entry_controller_settings import CONTROLLER
from flightmode.pki.passwords import HEARTBEAT_KEY
from flightmode.provision.commands.restart_commands import proxy_takeover_command
from flightmode.provision.desired.desired_state import WAL_SENDER, WAL_STORE
from hosts.lab import Hosts
from tests.contract.notify_servers import NtfyServer
from tests.hosts.machines import NODES
from tests.hosts.web_lab import ENTRIES, Shop
from tests.wait import until

OF_A_STANDBY = (*(f"flightmode-{each}.service" for each in ("agent", "steward", "fence", "proxy")), WAL_SENDER)
_KILLED = "journalctl -b -o cat _PID=1 | sed -n 's/: Watchdog timeout.*//p'"

Service = tuple[str, str]
"""A machine and a unit."""


def suspend_until_restarted(hosts: Hosts, services: Collection[Service]) -> dict[Service, int]:
    """Suspend them all, and return the seconds until each had a new process."""

    def read_pid(machine: str, unit: str) -> int:
        return int(hosts.ssh(machine, f"systemctl show --value -p MainPID {unit}"))

    pids, took_s = {each: read_pid(*each) for each in services}, dict[Service, int]()
    assert all(pids.values()), pids
    for machine, unit in services:
        hosts.ssh(machine, f"systemctl kill -s STOP --kill-whom={'all' if unit == WEB_UNIT else 'main'} {unit}")
    began_s = time.monotonic()
    while left := pids.keys() - took_s.keys():
        assert time.monotonic() - began_s < 180, f"not restarted: {left}"
        time.sleep(4)
        took_s |= {each: round(time.monotonic() - began_s) for each in left if read_pid(*each) not in (0, pids[each])}
    return took_s


def list_watchdog_kills(hosts: Hosts, machine: str) -> set[Service]:
    return {(machine, unit) for unit in hosts.ssh(machine, _KILLED).split()}


def check_hangs(site: Shop) -> str:
    """The standby's services and the primary's application hang.  The primary's proxy has just taken over."""
    me, primary = site.me, site.me.primary
    (standby,) = set(ENTRIES) - {primary}
    me.hosts.ssh(primary, proxy_takeover_command())
    ours = {*((standby, unit) for unit in (*OF_A_STANDBY, CONTROLLER)), ("wit", WAL_STORE)}
    took_s = suspend_until_restarted(me.hosts, {*ours, (primary, WEB_UNIT)})
    assert {each for name in NODES for each in list_watchdog_kills(me.hosts, name)} == ours
    assert me.hosts.ssh(primary, "systemctl show --value -p WatchdogUSec flightmode-proxy").strip() == "1min"
    me.until(lambda status: [e["node"] for e in status["findings"] if e["code"] == "FM858"] == [primary], "FM858", 30)
    me.until_whole()
    assert me.primary == primary
    return f"restarted after seconds: {took_s}"


def check_lone_boot(site: Shop) -> str:
    """All machines lose power, and only the witness returns.  It alone knows a person, for this check."""
    hosts = site.me.hosts
    etc = "/etc/flightmode"

    async def wait_for_alarm() -> float:
        phones = NtfyServer()
        async with phones.serve(hosts.entrance) as url:
            hosts.ssh(
                "wit",
                f"set -e; cd {etc}; cp -p flightmode.toml /root/; printf '\\n[people.ada]\\n' >> flightmode.toml; "
                f"cp -p secrets/{HEARTBEAT_KEY} secrets/people-ada; "
                f"echo {url.replace('http', 'ntfy')}/ada > secrets/people-ada; sync -f .",
            )
            hosts.cut_power()
            began_s = time.monotonic()
            await asyncio.to_thread(hosts.boot, "wit")
            await until(lambda: any(each["priority"] == 5 for each in phones.messages), "an alarm", 90)
            return time.monotonic() - began_s

    took_s = asyncio.run(wait_for_alarm())
    undo = f"cp -p /root/flightmode.toml {etc}/; rm {etc}/secrets/people-ada; sync -f {etc}"
    hosts.ssh("wit", f"{undo}; systemctl restart flightmode-steward")
    hosts.boot()
    site.me.until_whole()
    return f"the alarm came {took_s:.0f} s after the power"
