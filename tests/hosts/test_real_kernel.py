"""One database node is a virtual machine with 1 GB and Debian 13's cloud kernel.

Emulation is slow, so the timings are calm, and the story measures no times.
"""

import platform
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path
from select import select

import psycopg
import pytest
import tomlkit

from bench.web.web_site import PAGE
from flightmode.model.hosts.host_process_releases import CURRENT, RELEASES
from hosts.cloud_image import cloud_layers, compiled_layer
from hosts.commands import run
from hosts.image import made_once
from hosts.installation import VERSION, installation
from hosts.machine import Disk
from hosts.release_layer import release_layer
from hosts.virtual_machine import USER, VirtualMachine
from tests.hosts.hats_project import describe_project
from tests.hosts.kernel_build import check_build_with_swap
from tests.hosts.kernel_checks import (
    POSTMASTER,
    PSQL,
    SLOW_S,
    VM,
    ask,
    check_hogs,
    check_idle_threads,
    check_machine,
    main_pid,
)
from tests.hosts.machines import NODES, Founder, missing
from tests.hosts.shop_lab import make_wheels_layer
from tests.hosts.web_lab import Shop, lab_of
from tests.unit.parts.app.project.projects import commit
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.long,
    pytest.mark.timeout(7200),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
    pytest.mark.skipif(platform.machine() != "x86_64", reason="the guest runs this machine's programs"),
]

CALM = {
    "ttl_s": 60,
    "renew_every_s": 10,
    "suspect_after_s": 30,
    "standby_silent_s": 40,
    "standby_lost_s": 0,
    "member_fresh_s": 50,
    "hang_after_s": 120,
    "handover_patience_s": 40,
    "start_patience_s": 120,
    "promote_patience_s": 60,
    "switchover_patience_s": 120,
    "stop_patience_s": 20,
}
PROJECT = {
    "Procfile": "web: gunicorn --timeout 300 hello:application\n",
    "requirements.txt": "gunicorn\n",
    "hello.py": 'def application(_, start):\n    start("200 OK", [])\n    return [b"hello"]\n',
}
NEXT = "opt/next"
"""Holds the next release, installed.  In its own place, `provision` would delete it as unused."""
_NTP_EPOCH_S = 2_208_988_800


@dataclass
class KernelStory:
    site: Shop
    me: Founder
    next_release: Mapping[str, str]
    conninfo: str = ""
    acknowledged: list[int] = field(default_factory=list)

    @property
    def machine(self) -> VirtualMachine:
        machine = self.me.hosts.machines[VM]
        assert isinstance(machine, VirtualMachine)
        return machine

    def ask(self, command: str) -> str:
        return ask(self.me.hosts, command)

    def until_commits(self) -> None:
        before = len(self.acknowledged)
        until_blocking(lambda: len(self.acknowledged) > before + 3, "more commits", SLOW_S)

    def until_served(self) -> None:
        self.me.until_whole(SLOW_S)
        until_blocking(lambda: self.site.get(VM, "/")[2] == "hello", "the site", SLOW_S)
        self.until_commits()

    def make_primary(self) -> None:
        if self.me.primary != VM:
            self.me.does("switchover", "--to", VM, "--yes", f"--wait={SLOW_S}")
        self.until_served()
        assert self.me.primary == VM

    def check_after_boot(self) -> None:
        self.machine.wait_for_ssh()
        self.until_served()
        check_machine(self.me.hosts)


@contextmanager
def repeating(action: Callable[[], None], pause_s: float) -> Iterator[None]:
    ended = threading.Event()

    def repeat() -> None:
        while not ended.wait(pause_s):
            action()

    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(repeat)
        try:
            yield
        finally:
            ended.set()
        running.result()


@contextmanager
def serving_time(address: str) -> Iterator[None]:
    """Tell this machine's time by SNTP (RFC 4330).  A real time server would want to set the clock."""

    def answer() -> None:
        if select([server], [], [], 0.5)[0]:
            question, client = server.recvfrom(48)
            now = int((time.time() + _NTP_EPOCH_S) * 2**32) % 2**64
            server.sendto(struct.pack("!3Bb8x4sQ8s2Q", 0x24, 1, 4, -20, b"LOCL", now, question[40:], now, now), client)

    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((address, 123))
        with repeating(answer, 0.0):
            yield


@contextmanager
def open_story() -> Iterator[KernelStory]:
    cloud, image = cloud_layers()
    first, second = (installation(stamp=each, is_calm=True) for each in (VERSION, f"{VERSION}.next"))

    def set_aside(draft: Path) -> None:
        (draft / NEXT).parent.mkdir(parents=True)
        run("cp", "-al", f"{release_layer(second, image)}{RELEASES}", str(draft / NEXT))

    layers = (make_wheels_layer(), made_once(second.home, "aside", set_aside), release_layer(first, image))
    layers += (compiled_layer(image),)
    disks = dict.fromkeys(NODES, Disk((*layers, image), syncs=False))
    disks[VM] = Disk((*layers, cloud, image), has_kernel=True)
    with lab_of(PAGE, disks, first.environment(), (), 90 * 86400) as site, serving_time(site.me.hosts.entrance):
        yield KernelStory(site, site.me, second.environment())


@contextmanager
def keeping_ledger(story: KernelStory) -> Iterator[None]:
    """Write two rows a second through fra's proxy.  In the end, each acknowledged row must be there once."""
    numbers = count()

    def write() -> None:
        number = next(numbers)
        try:
            with psycopg.connect(story.conninfo) as client:
                client.execute("INSERT INTO ledger VALUES (%s)", (number,))
            story.acknowledged.append(number)
        except psycopg.OperationalError as error:
            print(f"row {number}: {error}")

    with story.me.tunnel("fra", "app") as story.conninfo:
        with psycopg.connect(story.conninfo) as client:
            client.execute("CREATE TABLE ledger (number integer)")
        with repeating(write, 0.5):
            yield
        with psycopg.connect(story.conninfo) as client:
            rows = [number for (number,) in client.execute("SELECT number FROM ledger")]
    print(f"{len(story.acknowledged)} of {next(numbers)} rows acknowledged")
    assert len(rows) == len(set(rows))
    assert set(story.acknowledged) <= set(rows)


def describe(story: KernelStory) -> None:
    site, me = story.site, story.me
    story.ask(f"echo NTP={me.hosts.entrance} >> /etc/systemd/timesyncd.conf && systemctl restart systemd-timesyncd")
    commit(project := me.home.parent / "hello", PROJECT)
    words = [f"--database={VM}={USER}@{site.address(VM)}", f"--database=fra={site.address('fra')}"]
    describe_project(site, project, *words, f"--witness=wit={site.address('wit')}", f"--ssh-key={me.hosts.key}")
    settings = tomlkit.parse(me.toml.read_text()).unwrap()
    settings["cluster"]["postgres_major"] = 17
    settings["timing"] = CALM
    settings["provision"]["fsync_max_ms"] = 1000
    settings["app"]["start_s"] = 600
    me.toml.write_text(tomlkit.dumps(settings))


def provision(story: KernelStory) -> None:
    story.me.does("provision", f"--wait={SLOW_S}", within_s=3 * SLOW_S)


def deploy(story: KernelStory) -> None:
    story.me.does("deploy", within_s=2 * SLOW_S)
    story.me.does("entry", "--wait", within_s=SLOW_S)


def check_first_start(story: KernelStory) -> None:
    check_machine(story.me.hosts)
    assert story.ask(f"{PSQL} 'SHOW shared_buffers' -c 'SHOW maintenance_work_mem'").split() == ["128MB", "30MB"]
    timer = story.ask("systemctl show -p TimersCalendar,Persistent apt-daily-upgrade.timer")
    assert timer.count("OnCalendar=") == timer.count("* 06:05:00 UTC") == timer.count("Persistent=no") == 1, timer


def run_out_of_memory(story: KernelStory) -> None:
    story.make_primary()
    check_idle_threads(story.me)
    check_hogs(story.me, story.conninfo)
    story.until_served()
    assert story.me.primary == VM


def compile_with_swap(story: KernelStory) -> None:
    check_build_with_swap(story.me)
    story.until_served()


def reboot(story: KernelStory) -> None:
    """The owner reserves huge pages.  cloud-init rewrites /etc/hosts, and nothing of ours."""
    story.ask("echo vm.nr_hugepages = 80 > /etc/sysctl.d/90-own.conf && echo '# edited' >> /etc/hosts")
    story.ask("systemd-run --on-active=2 --timer-property=AccuracySec=1 systemctl reboot")
    story.check_after_boot()
    assert "# edited" not in story.ask("cat /etc/hosts")
    assert story.ask(f"{PSQL} 'SHOW huge_pages_status'") == "on"
    story.ask("rm /etc/sysctl.d/90-own.conf && sync")


def pull_the_plug(story: KernelStory) -> None:
    """The primary comes back with a wrong clock, which the time server then sets back."""
    story.make_primary()
    story.me.hosts.cut_power(VM)
    story.until_commits()
    story.machine.clock_ahead_s = 600.0
    story.me.hosts.boot(VM)
    story.until_served()
    check_machine(story.me.hosts)


def upgrade(story: KernelStory) -> None:
    for name in NODES:
        story.me.hosts.ssh(name, f"cp -aln /{NEXT}/. {RELEASES}", within_s=SLOW_S)
    story.me = replace(story.me, environment=story.next_release)
    story.me.does("upgrade", f"--wait={SLOW_S}", within_s=3 * SLOW_S)
    story.until_served()
    assert ".next" in story.ask(f"readlink {CURRENT}")
    check_machine(story.me.hosts)


def freeze_the_fence(story: KernelStory) -> None:
    """Nothing else could stop PostgreSQL now, so the watchdog resets the machine."""
    story.ask(f"{POSTMASTER} && kill -STOP {main_pid('fence')}")
    story.check_after_boot()


def test_a_small_virtual_machine_serves_through_hogs_boots_and_an_upgrade() -> None:
    with open_story() as story:
        for step in (describe, provision, deploy, check_first_start):
            step(story)
        with keeping_ledger(story):
            for step in (compile_with_swap, run_out_of_memory, pull_the_plug, upgrade, reboot, freeze_the_fence):
                step(story)
