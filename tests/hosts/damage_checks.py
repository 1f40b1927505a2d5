"""A host boots on damaged files, and nobody types."""

import shutil
import time

from tests.hosts.power_lab import until_recovered
from tests.hosts.web_lab import Shop
from tests.integration.guarded_etcd import zero_file
from tests.wait import until_blocking

_ZEROED = (
    "flightmode-cache/sentinel.conf",
    "flightmode-cache/*/appendonlydir/*.manifest",
    "flightmode-entry/haproxy.cfg",
    "flightmode-entry/peer-*",
    "flightmode/postgres/*.conf",
    "flightmode/postgres/postmaster.pid",
)
_GUARD = "ls /var/lib/flightmode-etcd-guard"


def wait_for_new_member(site: Shop, name: str) -> None:
    joined = "journalctl -u flightmode-etcd | grep -c 'joining as a new member' || true"
    until_blocking(lambda: int(site.me.hosts.ssh(name, joined)), f"{name} joins etcd again", 90)
    until_blocking(lambda: site.me.hosts.ssh(name, _GUARD).split(), f"{name} votes", 60, equals=["served"])


def check_damaged_files(site: Shop) -> str:
    hosts, began_s = site.me.hosts, time.monotonic()
    restart = "systemctl restart flightmode-etcd"
    hosts.ssh("wit", f"for n in 1 2 3 4; do {restart}; done; [ ! -e /var/lib/flightmode-etcd/member.damaged ]")
    zero = "dd if=/dev/zero of=/var/lib/flightmode-etcd/member/snap/db bs=16k count=1 conv=notrunc"
    hosts.ssh("wit", f"systemctl stop flightmode-etcd && {zero} && {restart} --no-block")
    wait_for_new_member(site, "wit")
    witness_s = time.monotonic()
    hosts.cut_power("fra")
    state = hosts.machines["fra"].root / "var/lib"
    shutil.rmtree(state / "flightmode-etcd")
    for pattern in _ZEROED:
        paths = list(state.glob(pattern))
        assert paths, pattern
        for path in paths:
            zero_file(path)
    hosts.boot("fra")
    wait_for_new_member(site, "fra")
    until_recovered(site)
    return f"the witness was back after {witness_s - began_s:.0f} s, and fra after {time.monotonic() - witness_s:.0f} s"
