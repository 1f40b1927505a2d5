"""Checks, on the virtual machine, each thing that a container skips or only pretends."""

import shlex
import time

import psycopg
import pytest

from flightmode.model.app.app_paths import PRODUCTION
from flightmode.provision.desired.desired_state import KERNEL
from hosts.lab import Hosts
from tests.hosts.machines import Founder

VM = "ams"
SLOW_S = 900.0
SLICE = "/sys/fs/cgroup/system.slice"
PSQL = "runuser -u postgres -- psql -h /run/flightmode/postgres -Atc"
POSTMASTER = "pgrep -o -x postgres"

_SCORES = {"fence": -1000, "agent": -900, "etcd": -900, "proxy": -500, "haproxy": -500, "steward": 500, "app": 600}
_THREADS = """import threading
for _ in range(500): threading.Thread(target=threading.Event().wait, daemon=True).start()
print(threading.active_count(), "threads")"""
_GREEDY_QUERY = "SELECT cardinality(array_agg(repeat(repeat('x', 1000), 1000))) FROM generate_series(1, 2000)"
_HOG = "held = []\nwhile True: held.append(b'x' * (8 << 20))"


def ask(hosts: Hosts, command: str) -> str:
    return hosts.ssh(VM, command, within_s=SLOW_S).strip()


def main_pid(service: str) -> str:
    return f"$(systemctl show -p MainPID --value flightmode-{service})"


def check_provider_setup(hosts: Hosts) -> None:
    """The machine is what the story claims, and Flightmode has left it so."""
    assert ask(hosts, "uname -r").endswith("-cloud-amd64")
    assert ask(hosts, "swapon --show; ip route show default") == ""
    assert ask(hosts, "aa-enabled; cat /run/cloud-init/cloud-id").split() == ["Yes", "nocloud"]
    assert "Please login as" in ask(hosts, "cat /root/.ssh/authorized_keys")
    assert ["22/tcp", "LIMIT", "Anywhere"] in map(str.split, ask(hosts, "ufw status").splitlines())


def check_kernel_settings(hosts: Hosts) -> None:
    ours = dict(line.split(" = ") for line in ask(hosts, f"grep = {KERNEL}").splitlines())
    assert ours["net.ipv4.tcp_congestion_control"] == "bbr"
    assert ask(hosts, f"sysctl -n {' '.join(ours)} vm.overcommit_memory").split() == [*ours.values(), "0"]
    assert ask(hosts, "cd /sys/class/watchdog/watchdog0 && cat state timeout").split() == ["active", "5"]
    assert "flightmode_firewall" in ask(hosts, "nft list tables")
    hosts.until_true(VM, "timedatectl show -p NTPSynchronized | grep yes || ! sleep 5", within_s=SLOW_S)


def check_memory_protection(hosts: Hosts) -> None:
    pids = [*map(main_pid, _SCORES), f"$({POSTMASTER})", "$(pgrep -f '^postgres.*checkpointer')"]
    scores = ask(hosts, "cat " + " ".join(f"/proc/{pid}/oom_score_adj" for pid in pids))
    assert list(map(int, scores.split())) == [*_SCORES.values(), -300, -300]
    limit = "prlimit -d -o SOFT --noheadings -p"
    hosts.until_true(VM, f"{limit} $({POSTMASTER}) | grep '[0-9]' || ! sleep 5", within_s=SLOW_S)
    assert ask(hosts, f"pgrep -f '^postgres.*startup' | xargs -r {limit}") in ("", "unlimited")
    total_mb = int(ask(hosts, "grep MemTotal /proc/meminfo").split()[1]) >> 10
    files = f"memory.low flightmode-agent.service/memory.low {PRODUCTION.slice}/memory.max"
    limits = ask(hosts, f"cd {SLICE} && cat {files} && {limit} $({POSTMASTER})")
    expected_mb = [280, 184, total_mb * 0.4, (total_mb - 600) / 2]
    assert [int(each) >> 20 for each in limits.split()] == pytest.approx(expected_mb, abs=2)


def check_sandboxes(hosts: Hosts) -> None:
    assert int(ask(hosts, f"grep VmLck /proc/{main_pid('fence')}/status").split()[1]) > 0
    assert "SCHED_OTHER" not in ask(hosts, f"chrt -p {main_pid('fence')}")
    assert "/flightmode-fence.service/flightmode-" in ask(hosts, f"cat /proc/$({POSTMASTER})/cgroup")
    assert ask(hosts, f"grep Seccomp: /proc/{main_pid('agent')}/status").split()[1] == "2"
    assert ask(hosts, "dmesg | grep -E 'DENIED|type=1326|ordering cycle'; systemctl --failed --no-legend") == ""


def check_machine(hosts: Hosts) -> None:
    """All that must hold after `provision`, and again after each boot."""
    for check in (check_provider_setup, check_kernel_settings, check_memory_protection, check_sandboxes):
        check(hosts)
    assert count_kills(hosts) == 0


def count_kills(hosts: Hosts) -> int:
    return int(ask(hosts, "grep oom_kill /proc/vmstat").split()[1])


def run_as_application(me: Founder, code: str) -> str:
    return me.types("run", f"--config={me.toml}", f"--machine={VM}", "--", "python", "-c", code, within_s=SLOW_S).out


def check_idle_threads(me: Founder) -> None:
    """Their stacks reserve four times the machine's memory."""
    assert "501 threads" in run_as_application(me, _THREADS)


def check_hogs(me: Founder, conninfo: str) -> None:
    """A query, the application and a program of root each want all memory of the primary."""
    hosts = me.hosts
    vital = f"{POSTMASTER}; echo " + " ".join(map(main_pid, ("fence", "agent", "etcd", "proxy")))
    before, kills = ask(hosts, vital), count_kills(hosts)
    # A limit near the available memory stalls the machine only sometimes.
    for _ in range(10):
        began_s = time.monotonic()
        with psycopg.connect(conninfo) as client, pytest.raises(psycopg.errors.OutOfMemory):
            client.execute(_GREEDY_QUERY)
        print(f"out of memory after {time.monotonic() - began_s:.1f} s")
    assert count_kills(hosts) == kills
    run_as_application(me, _HOG)
    assert count_kills(hosts) == kills + 1
    assert ask(hosts, f"python3 -c {shlex.quote(_HOG)}; echo $?") == "137"
    print(ask(hosts, "dmesg | grep 'Killed process'"))
    assert ask(hosts, vital) == before
