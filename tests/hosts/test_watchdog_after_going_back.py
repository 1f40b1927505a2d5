"""An older release writes its own units while this release's fence and agent still run, with their watchdogs on."""

import shlex

import pytest

from flightmode.provision.desired.desired_state import AGENT, FENCE, UNITS
from flightmode.provision.desired.systemd_units import WATCHED
from hosts.lab import Hosts
from tests.hosts.machines import missing
from tests.unit.provision.plan_setup import want

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.timeout(300),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]

HOST = "ams"
CONTROL = "without-drop-in.service"
BEATS = r"""use Socket;
socket(my $to, AF_UNIX, SOCK_DGRAM, 0);
connect($to, pack_sockaddr_un($ENV{NOTIFY_SOCKET})) or die;
while (1) { send($to, "WATCHDOG_USEC=$ARGV[0]000000\nWATCHDOG=1", 0); sleep 1 }
"""


def test_the_units_of_an_older_release_get_no_healthy_fence_or_agent_killed() -> None:
    limits_s = {FENCE: 8, AGENT: 8, CONTROL: 12}
    older = {f"{UNITS}/{name}": f"[Service]\nExecStart=/usr/bin/perl /run/beats {s}\n" for name, s in limits_s.items()}
    drop_ins = {x.path: x.content.decode() for x in want(HOST).files if x.path.partition(".d/")[0] in older}
    with Hosts((HOST,)) as hosts:

        def install(files: dict[str, str]) -> None:
            for path, text in files.items():
                hosts.ssh(HOST, f"mkdir -p $(dirname {path}) && printf %s {shlex.quote(text)} > {path}")
            hosts.ssh(HOST, "systemctl daemon-reload")

        hosts.boot()
        install({"/run/beats": BEATS, **drop_ins, **{path: text + WATCHED for path, text in older.items()}})
        for name, limit_s in limits_s.items():
            hosts.ssh(HOST, f"systemctl start {name}")
            hosts.until_true(HOST, f"systemctl show {name} | grep -x WatchdogUSec={limit_s}s", within_s=20)
        install(older)
        hosts.until_true(HOST, f"systemctl show {CONTROL} | grep -x Result=watchdog", within_s=40)
        hosts.ssh(HOST, f"systemctl is-active {FENCE} && systemctl is-active {AGENT}")
