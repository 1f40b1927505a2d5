"""`flightmode run` and `flightmode logs` on two hosts that have only the application's files."""

import fcntl
import json
import os
import select
import shlex
import signal
import struct
import subprocess
import termios
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

import pytest

from flightmode.model.app import app_paths
from flightmode.model.app.app_paths import PRODUCTION
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.hosts.host_process_releases import CURRENT, RELEASES
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.parts.app.deploy.run.scripts import LEASE_S
from flightmode.parts.app.machines import disk_scripts
from flightmode.parts.app.machines.provision.units import RUN_SCRIPT, render_app_units
from flightmode.remote.ssh_master import SILENT_LINK_S
from flightmode.store import codec
from hosts.image import SUITE, image_with_packages
from hosts.installation import installation
from hosts.lab import Hosts
from hosts.machine import Disk
from hosts.release_layer import release_layer
from tests.hosts.machines import FLIGHTMODE, booted, missing
from tests.unit.parts.app.deploy.one_off_setup import STAGING_TABLES
from tests.wait import WAIT_S, until_blocking

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
    pytest.mark.timeout(600),
]

TOML = """
[cluster]
name = "main"
[nodes.ams]
host = "{ams}"
[nodes.fra]
host = "{fra}"
[nodes.wit]
host = "127.0.0.1"
kind = "witness"
[provision]
ssh_key = "{key}"
ssh_user = "{user}"
[app]
command = "exec python3 -m http.server $PORT --bind 127.0.0.1 2>/dev/null"
stop_s = 2
[app.workers]
count = "while :; do echo $((++n)) $(cat /proc/sys/kernel/random/uuid); sleep 0.2; done"
"""
SET_UP = f"""set -e
useradd --system --home-dir {app_paths.HOME} --create-home {app_paths.USER}
mkdir -p {app_paths.RELEASES}/aa/.venv/bin {app_paths.RELEASES}/bb/.venv/bin
ln -s /usr/bin/python3 {app_paths.RELEASES}/bb/.venv/bin/python
ln -s {app_paths.RELEASES}/bb {app_paths.CURRENT}
chmod 755 {app_paths.RUN}
chmod 600 {app_paths.ENVIRONMENT}
systemctl daemon-reload
systemctl enable --now {app_paths.WEB_UNIT} {app_paths.worker_unit("count")}
"""
SUDO_USER = """set -e
apt-get -q update && apt-get -qy install sudo
useradd -m -s /bin/bash founder
cp -r /root/.ssh /home/founder/ && chown -R founder /home/founder
echo 'founder ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/founder
"""
ASKS = """
import getpass, os, signal, time
signal.signal(signal.SIGWINCH, lambda *_: print("size", *os.get_terminal_size()))
print("size", *os.get_terminal_size())
print("got", input("Name: "), getpass.getpass()[::-1])
time.sleep(600)
"""
LINK_RELEASE = f"""set -e
ln -s {RELEASES}/* {CURRENT}
ln -s {CURRENT}/bin/flightmode /usr/local/bin/
"""
UNITS = f"{app_paths.WEB_UNIT} {app_paths.worker_unit('count')}"
NO_COMMAND = "! systemctl list-units --all | grep -E 'flightmode-(run|lease)-'"


@dataclass(frozen=True)
class Laptop:
    """Starts `flightmode`, here or through `ssh` on a host."""

    hosts: Hosts
    toml: Path | None

    def make_argv(self, verb: str, *words: str, has_terminal: bool = False) -> list[str]:
        if self.toml is not None:
            return [*FLIGHTMODE, verb, "--config", str(self.toml), *words]
        ssh = ["ssh", "-i", str(self.hosts.key), "-o", "StrictHostKeyChecking=no", "-q"]
        ssh += ["-o", "UserKnownHostsFile=/dev/null", "-tt" if has_terminal else "-T"]
        command = shlex.join(["sudo", "flightmode", verb, *words])
        return [*ssh, f"founder@{self.hosts.machines['fra'].address}", command]

    def type(self, *words: str, given: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        argv = self.make_argv(*words)
        return subprocess.run(argv, input=given, capture_output=True, timeout=180, check=False)

    @contextmanager
    def start(self, *words: str) -> Iterator[subprocess.Popen[bytes]]:
        pipe = subprocess.PIPE
        with subprocess.Popen(self.make_argv(*words), stdin=pipe, stdout=pipe, stderr=pipe) as it:
            try:
                yield it
            finally:
                it.kill()

    @contextmanager
    def start_sleeper(self, script: str = "") -> Iterator[subprocess.Popen[bytes]]:
        words = ("sh", "-c", f"{script}\necho up; sleep 600")
        with self.start("run", "--machine", "fra", "--", *words) as sleeper:
            assert sleeper.stdout is not None
            assert sleeper.stdout.readline() == b"up\n"
            yield sleeper


def write_toml(hosts: Hosts, user: str) -> Path:
    addresses = {name: each.address for name, each in hosts.machines.items()}
    toml = hosts.scratch_dir / f"{user}.toml"
    toml.write_text(TOML.format(**addresses, key=hosts.key, user=user))
    return toml


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    """`ams` is Debian 13 in Tokyo.  `fra` is Debian 12, and has this release and a sudo user."""
    base = image_with_packages(suite=SUITE)
    disks = {
        "ams": Disk((image_with_packages(suite="trixie"),), syncs=False),
        "fra": Disk((release_layer(installation(), base), base), syncs=False),
    }
    with booted(disks) as made:
        toml = write_toml(made, "root")
        units = render_app_units(load_cluster_dir(toml).config)
        files = {f"/etc/systemd/system/{name}": text for name, text in units.items()}
        files |= {app_paths.RUN: RUN_SCRIPT, app_paths.ENVIRONMENT: "PORT=8000\nSECRET=hunter2\n"}
        files |= {app_paths.RECORD: codec.dump(DeployRecord(1, ("aa", "bb"))).decode()}
        files |= {"/etc/flightmode/flightmode.toml": toml.read_text()}
        for name in made.machines:
            for path, text in files.items():
                write = f"printf %s {shlex.quote(text)} > {path}"
                made.ssh(name, f"mkdir -p {Path(path).parent}; {write}")
            made.ssh(name, f"{SET_UP}{SUDO_USER}", within_s=300)
        made.ssh("ams", "ln -sf /usr/share/zoneinfo/Asia/Tokyo /etc/localtime")
        made.ssh("fra", LINK_RELEASE)
        yield made


@pytest.fixture
def laptop(hosts: Hosts) -> Laptop:
    return Laptop(hosts, write_toml(hosts, "root"))


@pytest.fixture(params=["root fra", "founder fra", "root ams", "founder ams", "on fra"])
def way(request: pytest.FixtureRequest, hosts: Hosts) -> tuple[Laptop, tuple[str, ...]]:
    """Return one way to type the command, and the words before the user's command."""
    user, machine = request.param.split()
    toml = None if user == "on" else write_toml(hosts, user)
    return Laptop(hosts, toml), ("run", "--machine", machine, "--")


def test_a_piped_command_runs_as_the_application(way: tuple[Laptop, tuple[str, ...]]) -> None:
    laptop, run = way
    words, data = ["$SECRET", "${PORT}", "%n", "a 'b'", "", ";", "é\n"], os.urandom(5 << 20)
    script = """cat /dev/stdin > /dev/stdout
    { echo "$(id -un) $PWD $SECRET $(command -v python)"; printf '[%s]' "$@"; } >&2
    touch /var/lib/escaped 2>/dev/null || grep -q '^SigIgn.*0000$' /proc/self/status && exit 203"""
    ran = laptop.type(*run, "sh", "-c", script, "sh", *words, given=data)
    release = f"{app_paths.RELEASES}/bb"
    said = f"{app_paths.USER} {release} hunter2 {release}/.venv/bin/python\n"
    assert ran.stderr.decode() == said + "".join(f"[{each}]" for each in words)
    assert (ran.returncode, ran.stdout == data) == (203, True)


def test_a_terminal_has_prompts_a_size_and_ctrl_c(way: tuple[Laptop, tuple[str, ...]]) -> None:
    (laptop, run), shown = way, bytearray()
    ours, theirs = os.openpty()

    def resize(columns: int, rows: int) -> None:
        fcntl.ioctl(ours, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def expect(text: bytes) -> None:
        while text not in shown:
            assert select.select([ours], [], [], WAIT_S)[0], shown
            shown.extend(os.read(ours, 4096))

    resize(91, 31)
    before = termios.tcgetattr(theirs)
    argv = ["setsid", "--ctty", *laptop.make_argv(*run, "python", "-c", ASKS, has_terminal=True)]
    with subprocess.Popen(argv, stdin=theirs, stdout=theirs, stderr=theirs) as typed:
        try:
            for prompt, answer in ((b"Name: ", b"ada\r"), (b"Password: ", b"sesame\r")):
                expect(prompt)
                os.write(ours, answer)
            expect(b"got ada emases")
            assert b"size 91 31" in shown
            resize(120, 40)
            expect(b"size 120 40")
            os.write(ours, b"\x03")
            expect(b"KeyboardInterrupt")
            assert typed.wait(WAIT_S) == 130
            assert b"sesame" not in shown
            assert termios.tcgetattr(ours) == before
        finally:
            typed.kill()
            os.close(ours)
            os.close(theirs)


def test_ctrl_c_reaches_a_piped_command(laptop: Laptop) -> None:
    with laptop.start_sleeper("trap 'exit 7' INT") as sleeper:
        sleeper.send_signal(signal.SIGINT)
        assert sleeper.wait(WAIT_S) == 7


def test_a_reader_that_leaves_ends_the_command(laptop: Laptop) -> None:
    with laptop.start("run", "--", "yes") as endless:
        assert endless.stdout is not None
        assert endless.stdout.readline() == b"y\n"
        endless.stdout.close()
        assert endless.wait(WAIT_S) == 128 + signal.SIGPIPE
    for name in laptop.hosts.machines:
        laptop.hosts.until_true(name, NO_COMMAND, within_s=WAIT_S)


@pytest.mark.parametrize("end", [signal.SIGKILL, signal.SIGTERM])
def test_the_command_ends_with_its_laptop(laptop: Laptop, end: int) -> None:
    with laptop.start_sleeper("trap '' TERM HUP") as sleeper:
        sleeper.send_signal(end)
        laptop.hosts.until_true("fra", NO_COMMAND, within_s=LEASE_S / 2)


def test_the_command_ends_when_the_network_falls_silent(laptop: Laptop) -> None:
    hosts = laptop.hosts
    inside = ["nsenter", "--all", f"--target={hosts.machines['fra'].init}", "sh", "-c", NO_COMMAND]
    with laptop.start_sleeper() as sleeper:
        hosts.cut("fra")
        try:
            assert b"FM843" in sleeper.communicate(timeout=SILENT_LINK_S + WAIT_S)[1]
            assert sleeper.returncode == 125
            until_blocking(lambda: subprocess.call(inside) == 0, "the command has ended")
            elsewhere = laptop.type("run", "--", "hostname")
            assert (elsewhere.returncode, elsewhere.stdout) == (0, b"ams\n")
            assert b"fra" in elsewhere.stderr
            logs = laptop.type("logs", "--app")
            assert (logs.returncode, b" ams worker-count: " in logs.stdout) == (69, True)
            assert b"the lines of fra are missing" in logs.stderr
        finally:
            hosts.heal("fra")


def test_a_long_command_keeps_its_lease_and_its_release(laptop: Laptop) -> None:
    hosts, script = laptop.hosts, f"cd /; echo up; sleep {LEASE_S + 5}; ls {app_paths.RELEASES}"
    with laptop.start("run", "--machine", "fra", "--", "env", "-i", "sh", "-c", script) as long:
        assert long.stdout is not None
        assert long.stdout.readline() == b"up\n"
        hosts.ssh("fra", f"ln -sfn {app_paths.RELEASES}/aa {app_paths.CURRENT}; systemctl stop {UNITS}")
        try:
            hosts.ssh("fra", disk_scripts.prune_releases(PRODUCTION, ["aa"]))
            assert (long.stdout.read(), long.wait(WAIT_S)) == (b"aa\nbb\n", 0)
        finally:
            hosts.ssh(
                "fra",
                f"ln -sfn {app_paths.RELEASES}/bb {app_paths.CURRENT}; systemctl start {UNITS}",
            )


def test_a_sandbox_that_can_t_start_is_our_failure(laptop: Laptop) -> None:
    laptop.hosts.ssh("fra", f"mv {app_paths.ENVIRONMENT} /root/")
    try:
        ran = laptop.type("run", "--machine", "fra", "--", "true")
    finally:
        laptop.hosts.ssh("fra", f"mv /root/environment {app_paths.ENVIRONMENT}")
    assert (ran.returncode, b"FM842" in ran.stderr) == (125, True), ran.stderr


def test_a_staging_command_has_nothing_of_production(laptop: Laptop) -> None:
    site = app_paths.STAGING
    laptop.hosts.ssh(
        "fra",
        f"""set -e
        useradd --system --home-dir {site.home} --create-home {site.user}
        mkdir -p {site.directory} {site.releases_dir}/cc
        ln -s {site.releases_dir}/cc {site.current_link}
        cp {app_paths.RUN} {site.run_script}
        echo SECRET=other > {site.environment_file}
        echo {shlex.quote(codec.dump(DeployRecord(1, ("cc",))).decode())} > {site.deploy_record_file}""",
    )
    assert laptop.toml is not None
    laptop.toml.write_text(laptop.toml.read_text() + STAGING_TABLES)
    script = f'echo "$(id -un) $PWD $SECRET"; ls {app_paths.RELEASES} 2>/dev/null || exit 3'
    ran = laptop.type("run", "--staging", "--", "sh", "-c", script)
    said = f"{site.user} {site.releases_dir}/cc other\n"
    assert (ran.returncode, ran.stdout.decode()) == (3, said), ran.stderr


def test_on_a_machine_only_root_runs_and_logs_stay_local(hosts: Hosts) -> None:
    said = hosts.ssh("fra", "runuser -u founder -- flightmode run -- true 2>&1; echo $?")
    assert "hint: sudo flightmode run -- true\n125" in said
    for words in ("--lines 3", "--lines 3 --since 1h"):
        lines = hosts.ssh("fra", f"flightmode logs --app --json {words}").splitlines()
        assert [json.loads(each)["_HOSTNAME"] for each in lines] == ["fra"] * 3


def test_logs_are_merged_from_a_time_on(hosts: Hosts) -> None:
    laptop = Laptop(hosts, write_toml(hosts, "founder"))
    began_s = time.time()
    ran = laptop.type("logs", "--worker", "count", "--since", "5s", "--json")
    lines = [json.loads(each) for each in ran.stdout.splitlines()]
    times = [datetime.fromisoformat(each["time"]).timestamp() for each in lines]
    assert (ran.returncode, {each["machine"] for each in lines}) == (0, {"ams", "fra"})
    assert began_s - 5 <= times[0] <= times[-1] <= time.time()
    assert times == sorted(times)
    assert len(laptop.type("logs", "--app", "--lines", "7").stdout.splitlines()) == 7


def test_postgres_log_is_read_in_each_machine_s_zone(laptop: Laptop) -> None:
    assert laptop.toml is not None
    log = load_cluster_dir(laptop.toml).node_locations("ams").postgres_log
    for name in ("fra", "ams"):
        write = f"mkdir -p {log.parent}; date '+%F %T.%3N %Z [1] LOG: {name}' > {log}"
        laptop.hosts.ssh(name, write)
    ran = laptop.type("logs", "--postgres", "--since", "1m")
    assert [each.split()[-1] for each in ran.stdout.splitlines()] == [b"fra", b"ams"], ran
    assert b" JST " in ran.stdout


@pytest.mark.parametrize("name", ["fra", "ams"])
def test_following_loses_and_repeats_nothing_across_boots(laptop: Laptop, name: str) -> None:
    hosts, unit, shown = laptop.hosts, app_paths.worker_unit("count"), list[str]()
    with laptop.start("logs", "--worker", "count", "--follow", "--since", "1h", "--json") as logs:

        def read_until(text: str) -> None:
            assert logs.stdout is not None
            while text not in shown:
                line = json.loads(logs.stdout.readline())
                shown.extend([line["line"]] if line["machine"] == name else [])

        def read_journal() -> list[str]:
            return hosts.ssh(name, f"journalctl -q -o cat -u {unit}").splitlines()

        for end in (hosts.machines[name].shut_down, hosts.machines[name].kill, None):
            assert logs.stdout is not None
            count = len(read_journal())
            until_blocking(lambda count=count: len(read_journal()) > count + 10, "more lines")
            read_until(next(each for each in reversed(read_journal()) if each[0].isdigit()))
            if end is not None:
                end()
                hosts.boot(name)
    journal = read_journal()
    first = journal.index(next(each for each in shown if each[0].isdigit()))
    shown = shown[shown.index(journal[first]) :]
    assert shown == journal[first : first + len(shown)]


def test_an_empty_log_is_followed_from_now(laptop: Laptop) -> None:
    with laptop.start("logs", "--fence", "--follow") as logs:
        assert logs.stdout is not None
        for name in ("ams", "fra"):
            laptop.hosts.until_true(name, "pgrep -f '^journalctl.*--follow'", within_s=WAIT_S)
            laptop.hosts.ssh(name, "systemd-run -u flightmode-fence -r printf 'a\\033[2Jb\\n'")
            while not (line := logs.stdout.readline()).endswith(b": a\\x1b[2Jb\n"):
                assert b"fence" in line
            assert f" {name} fence: ".encode() in line
        logs.send_signal(signal.SIGINT)
        assert logs.wait(WAIT_S) == 130
    for name in ("ams", "fra"):
        laptop.hosts.until_true(name, "! pgrep -x journalctl", within_s=WAIT_S)
