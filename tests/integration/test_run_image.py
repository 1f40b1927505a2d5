"""`run-image`, `load_image.py` and `layer_scan.py` with this computer's podman, and the test's /var/lib and network.

There is no systemd here, and so no sandbox.  tests/hosts/test_images.py has that.
"""

import hashlib
import inspect
import json
import os
import platform
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from flightmode.config import parse_config
from flightmode.machine import layer_scan
from flightmode.model.app.app_report import LayersReport
from flightmode.model.app.image_release import ARCHITECTURES
from flightmode.parts.app.machines import make_user_namespace
from flightmode.parts.app.machines.image_access import render_image_programs
from flightmode.parts.app.release.image import load_image
from flightmode.parts.app.workers import worker_processes
from flightmode.parts.app.workers.provision.monitoring import build_layer_scan_argv, build_layer_scan_settings
from flightmode.parts.app.workers.rules.layers import parse_layer_scan
from flightmode.remote.system_python import module_source_argv
from tests.images import Entry, Files, list_busybox_files, write_tar
from tests.unit.provision.plan_setup import TEXT
from tests.wait import until_blocking

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        os.geteuid() != 0 or not all(map(shutil.which, ("podman", "crun", "catatonit", "tini-static", "slirp4netns"))),
        reason="needs root, podman, crun, catatonit, tini and slirp4netns",
    ),
]

ROOT = "/var/lib/app"
NOBODY = 65534
FIRST_ID = 1_900_200_001
BASE = {**list_busybox_files(), "etc/passwd": "root:x:0:0::/root:/bin/sh\n"}
ADDRESS = "10.77.0.2"
IPV6_ADDRESS = "fd77::2"
NETWORK = f"""ip link set lo up; ip link add eth0 type veth peer eth1; ip link set eth0 up; ip link set eth1 up
ip address add {ADDRESS}/24 dev eth0; ip route add default via 10.77.0.1
ip address add {IPV6_ADDRESS}/64 dev eth0 nodad; ip route add default via fd77::1
mount -t tmpfs tmpfs /dev/net; mknod -m 666 /dev/net/tun c 10 200
echo nameserver 127.0.0.53 > /var/lib/resolv.conf; mount --bind /var/lib/resolv.conf /etc/resolv.conf"""
WEB = {"FLIGHTMODE_RUN_IN_NETWORK": f"{ROOT}/run-in-network", "PORT": "8001"}
WAITS = "trap 'sleep 0.3; echo finished; exit 0' TERM INT; echo ready; while :; do sleep 0.1; done"


@dataclass
class Machine:
    """`lib` is the directory that the process `holder_pid` sees as /var/lib."""

    lib: Path
    holder_pid: int

    def enter(self, directory: str = "/") -> list[str]:
        return ["nsenter", "--mount", "--net", f"--target={self.holder_pid}", "env", f"--chdir={directory}"]

    def start(self, release: str, *words: str, **variables: str) -> subprocess.Popen[str]:
        as_app = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups", "--no-new-privs"]
        arguments = [*self.enter(f"{ROOT}/releases/{release}"), *as_app, f"{ROOT}/run-image", *words]
        environment = {"PATH": "/usr/bin:/bin", **variables}
        return subprocess.Popen(arguments, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)

    def run(self, release: str, *words: str, **variables: str) -> tuple[int, str]:
        with self.start(release, *words, **variables) as process:
            output, _ = process.communicate(timeout=60)
        return process.returncode, output

    def open_socket(self, kind: int = socket.SOCK_STREAM, family: int = socket.AF_INET) -> socket.socket:
        def open_inside() -> socket.socket:
            with Path(f"/proc/{self.holder_pid}/ns/net").open() as namespace:
                os.setns(namespace)
            return socket.socket(family, kind)

        with ThreadPoolExecutor(1) as thread:
            opened = thread.submit(open_inside).result()
        opened.settimeout(30)
        return opened

    def is_port_open(self) -> bool:
        return bool(subprocess.check_output([*self.enter(), "ss", "-Htln", "sport = :8001"]))

    def connect(self) -> socket.socket:
        """Connect to the site's port, as soon as that is open."""
        until_blocking(self.is_port_open, "the site's port is open", 30)
        client = self.open_socket()
        client.connect(("127.0.0.1", 8001))
        return client

    def fetch(self, path: str) -> bytes:
        with self.connect() as client, client.makefile("rb") as answer:
            client.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
            return answer.read().partition(b"\r\n\r\n")[2]

    @contextmanager
    def serve(self, release: str, command: str, **variables: str) -> Iterator[subprocess.Popen[str]]:
        """Start the web server, whose command must print a line when it is ready."""
        with self.start(release, "command", command, **WEB, **variables) as server:
            try:
                assert server.stdout is not None
                assert server.stdout.readline()
                yield server
            finally:
                server.kill()

    def call_loader(self, release: str, verb: str, spare_bytes: int = 0) -> tuple[int, str]:
        return self.run(release, "store", *self.list_loader_argv(verb, spare_bytes))

    def list_loader_argv(self, verb: str, spare_bytes: int) -> list[str]:
        directories = (f"{ROOT}/releases", f"{ROOT}/images", f"{ROOT}/chunks", "/var/lib/containers/nobody")
        loading = load_image.Loading(*directories, ARCHITECTURES, 0, [spare_bytes] * 2, "shell", "files", "link", [])
        return [*module_source_argv(load_image), verb, json.dumps(asdict(loading))]

    def add(self, release: str, *layers: Files | bytes, **settings: Any) -> None:
        described = []
        for layer in (BASE, *layers):
            content = layer if isinstance(layer, bytes) else write_tar(layer)
            digest = hashlib.sha256(content).hexdigest()
            (self.lib / "app/chunks" / digest).write_bytes(content)
            described.append({"diff_id": digest, "size": len(content), "chunks": [digest]})
        image = {"architecture": ARCHITECTURES[platform.machine()], "layers": described, **settings}
        (self.lib / "app/images" / release).write_text(json.dumps(image))
        (self.lib / "app/releases" / release).mkdir()
        os.chown(self.lib / "app/releases" / release, NOBODY, NOBODY)

    def load(self, release: str, *layers: Files, **settings: Any) -> None:
        self.add(release, *layers, **settings)
        assert self.call_loader(release, "load") == (0, "")

    def list_stored_files(self) -> set[str]:
        return {file.name for file in (self.lib / "containers/nobody/overlay").glob("*/diff/*.txt")}


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    lib = tmp_path / "lib"
    for name in ("app/releases", "app/images", "app/chunks", "app/containers/layers", "containers/nobody", "nobody"):
        (lib / name).mkdir(parents=True)
        os.chown(lib / name, NOBODY, NOBODY)
    (lib / "app/containers/userns").touch()
    paths = {"run_image_program": lib / "app/run-image", "run_in_network_program": lib / "app/run-in-network"}
    for program, text in render_image_programs(SimpleNamespace(containers_dir=f"{ROOT}/containers", **paths)).items():
        Path(program).write_text(text)
        Path(program).chmod(0o755)
    # crun refuses a mixture of both versions of cgroups.
    mounts = 'mount --bind "$0" /var/lib; mount -t cgroup2 -o ro none /sys/fs/cgroup'
    hold = ["unshare", "--mount", "--net", "sh", "-ec", f"{mounts}; {NETWORK}; echo; read -r _", lib]
    with subprocess.Popen(hold, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline()
        machine = Machine(lib, holder.pid)
        arguments = ["nobody", str(FIRST_ID), "/proc", f"{ROOT}/containers/userns"]
        subprocess.run([*machine.enter(), *module_source_argv(make_user_namespace), *arguments], check=True)
        yield machine
    subprocess.run(["rm", "-rf", lib], check=True)


def test_an_images_variables_count_only_inside_it(machine: Machine) -> None:
    (machine.lib / "other").mkdir(mode=0o700)
    os.chown(machine.lib / "other", NOBODY, NOBODY)
    machine.load("a", env=["RUNTIME_DIRECTORY=/var/lib/other", "CONTAINERS_CONF=two,\nlines"])
    script = 'echo "$CONTAINERS_CONF $KEY $RUNTIME_DIRECTORY"; ! test -e /var/lib/other && ! unshare -U true'
    assert machine.run("a", "command", script, KEY="a\nb") == (0, "two,\nlines a\nb /var/lib/other\n")
    assert (machine.lib / "other").stat().st_mode & 0o777 == 0o700


def test_a_build_sees_no_home_and_stores_no_secret(machine: Machine) -> None:
    machine.load("a", env=["MODE=live"])
    assert machine.run("a", "build", "! test -e /var/lib/nobody && echo made > /b", TOKEN="hush-hush") == (0, "")
    assert machine.run("a", "command", "cat /b; echo $MODE") == (0, "made\nlive\n")
    assert subprocess.run(["grep", "-rqs", "hush-hush", machine.lib / "containers"], check=False).returncode == 1
    assert machine.call_loader("a", "prune") == (0, "")
    assert machine.run("a", "command", "cat /b") == (0, "made\n")


def test_a_build_is_killed_before_the_disk_is_full_and_pruning_frees_its_files(machine: Machine) -> None:
    store = "/var/lib/containers/nobody"
    mount = f"truncate -s 200M $0; mkfs.ext4 -q -m 0 -E root_owner={NOBODY}:{NOBODY} $0; mount -o loop $0 {store}"
    subprocess.run([*machine.enter(), "sh", "-ec", mount, "/var/lib/store.img"], check=True)
    machine.load("a")

    def measure_free_mb() -> int:
        space = os.statvfs(f"/proc/{machine.holder_pid}/root{store}")
        return space.f_bavail * space.f_frsize // 2**20

    free_mb = measure_free_mb()
    as_app = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups", "--no-new-privs"]
    fills = "trap '' TERM; while :; do head -c 1000000 /dev/zero >> /large; sleep 0.01; done"
    words = [*machine.list_loader_argv("build", (free_mb - 30) * 2**20), f"{ROOT}/run-image", "build", fills]
    ran = subprocess.run([*machine.enter(f"{ROOT}/releases/a"), *as_app, *words], capture_output=True, timeout=60)
    assert (ran.returncode, b"what app.build writes does not fit" in ran.stdout) == (1, True)
    assert free_mb - 70 < measure_free_mb() < free_mb - 20
    assert machine.call_loader("a", "prune") == (0, "")
    assert measure_free_mb() > free_mb - 5


def test_pruning_frees_a_deleted_release_and_a_failed_load_on_a_full_disk(machine: Machine) -> None:
    machine.load("kept", {"kept.txt": "1"})
    machine.load("old", {"old.txt": "1"})
    # Its last layer ends in the middle of a file.
    machine.add("failed", {"kept.txt": "1"}, {"a.txt": "1"}, {"b.txt": "1"}, write_tar({"c.txt": "1" * 9999})[:5000])
    assert machine.call_loader("failed", "load")[0] == 1
    assert {"old.txt", "a.txt", "b.txt"} <= machine.list_stored_files()
    for release in ("old", "failed"):
        shutil.rmtree(machine.lib / "app/releases" / release)
    assert machine.call_loader("kept", "prune", spare_bytes=2**60) == (0, "")
    assert machine.list_stored_files() == {"kept.txt"}
    assert machine.run("kept", "command", "cat /kept.txt") == (0, "1")


def test_a_load_first_frees_a_deleted_release_and_a_failed_load(machine: Machine) -> None:
    machine.load("old", {"old.txt": "1"})
    shutil.rmtree(machine.lib / "app/releases/old")
    machine.load("one", {"kept.txt": "1"})
    assert machine.list_stored_files() == {"kept.txt"}
    machine.add("failed", {"a.txt": "1"}, write_tar({"c.txt": "1" * 9999})[:5000])
    assert machine.call_loader("failed", "load")[0] == 1
    machine.load("two", {"kept.txt": "1"}, {"new.txt": "1"})
    assert machine.list_stored_files() == {"kept.txt", "new.txt"}


def test_a_job_has_time_to_finish_behind_any_entrypoint(machine: Machine) -> None:
    init = Path(str(shutil.which("catatonit"))).read_bytes()
    files = {"catatonit": Entry(init), "job": WAITS, "plain.sh": '"$@"\ntrue'}
    files["traps.sh"] = "\"$@\" & trap 'kill $!' TERM; wait; wait"
    for number, entrypoint in enumerate((["/catatonit", "--"], ["sh", "/plain.sh"], ["sh", "/traps.sh"])):
        machine.load(f"r{number}", files, entrypoint=entrypoint)
        with machine.start(f"r{number}", "command", "sh /job", FLIGHTMODE_JOB="nightly") as job:
            assert job.stdout is not None
            assert job.stdout.readline() == "ready\n"
            job.terminate()
            assert (job.stdout.read(), job.wait()) == ("finished\n", 0)


def test_sigint_reaches_a_worker_behind_a_script(machine: Machine) -> None:
    machine.load("a", {"job": WAITS, "start.sh": "sh /job\ntrue"}, cmd=["sh", "/start.sh"])
    with machine.start("a", "command", "{cmd}") as worker:
        assert worker.stdout is not None
        assert worker.stdout.readline() == "ready\n"
        worker.send_signal(signal.SIGINT)
        assert worker.stdout.read() == "finished\n"


def test_a_deep_tree_in_a_layer_is_deleted(machine: Machine) -> None:
    machine.load("a")
    assert machine.run("a", "words", "mkdir", "-p", "/d" * 1500) == (0, "")
    assert [*(machine.lib / "app/containers/layers").iterdir()] == []


def mount_layers(machine: Machine) -> None:
    reserve = f"fallocate -l $1MiB $0.img; mkfs.ext4 -q -m 0 -E root_owner={FIRST_ID}:{FIRST_ID} $0.img; mkdir -p $2"
    mount = f"{reserve}; mount -o loop $0.img $2; rmdir $2/lost+found"
    for name, size_mb in (("layers", "32"), ("layers-spare", "8")):
        words = [f"{ROOT}/{name}", size_mb, f"{ROOT}/containers/{name}"]
        subprocess.run([*machine.enter(), "sh", "-ec", mount, *words], check=True)


def test_a_container_starts_while_another_has_filled_the_layers(machine: Machine) -> None:
    mount_layers(machine)
    machine.load("a")
    with machine.start("a", "command", "cat /dev/zero > /app.log; wc -c < /app.log; exec sleep 60") as filler:
        try:
            assert filler.stdout is not None
            assert int(filler.stdout.readline()) > 20 * 2**20
            assert machine.run("a", "command", "echo written > /a; cat /a") == (0, "written\n")
        finally:
            filler.terminate()


FILLS = "mkdir -p /app; cat /dev/zero > /app/debug.log"


@contextmanager
def run_web_server(machine: Machine, script: str, **variables: str) -> Iterator[subprocess.Popen[str]]:
    """There is no systemd, so a file is mounted over the one that names the process's unit."""
    (machine.lib / "cgroup").write_text("0::/system.slice/flightmode-app.service\n")
    with machine.start("a", "command", f"{script}; echo ready; exec sleep 60", **variables) as server:
        try:
            assert server.stdout is not None
            assert server.stdout.readline() == "ready\n"
            bind = ["mount", "--bind", "/var/lib/cgroup", f"/proc/{server.pid}/cgroup"]
            subprocess.run([*machine.enter(), *bind], check=True)
            yield server
        finally:
            server.terminate()


def scan(machine: Machine, start_s: float = -1.0) -> LayersReport:
    (machine.lib / "scan-layers").write_text(inspect.getsource(layer_scan))
    places = {"containers_dir": f"{ROOT}/containers", "result_file": "/var/lib/nobody/scan.json"}
    settings = replace(build_layer_scan_settings(parse_config(TEXT)), start_s=start_s, **places)
    as_app = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups", "--no-new-privs"]
    subprocess.run([*machine.enter(), *as_app, *build_layer_scan_argv("/var/lib/scan-layers", settings)], check=True)
    text = (machine.lib / "nobody/scan.json").read_text()
    report = parse_layer_scan(text, time.clock_gettime(time.CLOCK_BOOTTIME), lambda _: True)
    assert report is not None, json.loads(text)
    return report


def test_private_files_and_volumes_are_named_but_not_what_the_start_wrote(machine: Machine) -> None:
    mount_layers(machine)
    machine.load("a", volumes=["/data"])
    script = "mkdir -m 700 /media; echo 1 > /media/a; chown -R 1234:1234 /media; echo 1 > /data/b; echo 1 > /data/c"
    with run_web_server(machine, script):
        assert scan(machine, start_s=60.0) == LayersReport()
        (layer,) = scan(machine).files
    assert (layer.unit, layer.files.count, layer.files.example) == ("flightmode-app.service", 3, "/data")
    assert scan(machine) == LayersReport()


def test_a_slow_start_lasts_until_the_web_server_listens(machine: Machine) -> None:
    machine.load("a")
    with run_web_server(machine, "sleep 2; echo 1 > /words.mo; httpd -p 8001; sleep 2; echo 1 > /a.jpg", **WEB):
        (layer,) = scan(machine, start_s=1.0).files
    assert (layer.files.count, layer.files.example) == (1, "/a.jpg")


def test_a_container_that_fills_the_layers_is_restarted_once_but_never_with_data(machine: Machine) -> None:
    mount_layers(machine)
    machine.load("a")
    with run_web_server(machine, f"echo 1 > /report.csv; {FILLS}"):
        report = scan(machine)
        assert report.full is not None
        assert (report.full.used_percent > 95, report.full.path, report.restarted) == (True, "/app/debug.log", None)
    with run_web_server(machine, FILLS) as server:
        assert scan(machine, start_s=60.0).restarted is None
        assert scan(machine).restarted is not None
        server.wait(timeout=20)
    assert scan(machine).full is None
    with run_web_server(machine, FILLS) as server:
        assert scan(machine).full is not None
        assert json.loads((machine.lib / "nobody/scan.json").read_text())["restart"]["pid"] != server.pid


def test_a_shell_is_looked_for_inside_the_image(machine: Machine) -> None:
    links = {"usr/local/bin": Entry(kind=tarfile.SYMTYPE, target="/usr/bin")}
    machine.load("a", links)
    assert (machine.lib / "app/releases/a/shell").read_text() == "/bin/sh"


def test_a_program_that_cannot_run_gives_dockers_status(machine: Machine) -> None:
    machine.load("a")
    assert machine.run("a", "words", "absent")[0] == 127
    assert machine.run("a", "words", "/etc/passwd")[0] == 126


@pytest.mark.parametrize(
    ("settings", "variables", "address"),
    [({"port": 80, "user": "1234"}, {}, "0.0.0.0:80"), ({}, {"FLIGHTMODE_USUAL_PORT": "8000"}, "127.0.0.1:8000")],
)
def test_the_sites_port_leads_to_the_images(
    machine: Machine, settings: dict[str, Any], variables: dict[str, str], address: str
) -> None:
    machine.load("a", **settings)
    command = f"cd /run/flightmode; echo $PORT > port; httpd -p {address}; httpd -p 9090; {WAITS}"
    with machine.open_socket() as taken:
        taken.bind(("0.0.0.0", int(address.partition(":")[2])))
        taken.listen()
        with machine.serve("a", command, **variables) as server, machine.open_socket() as other:
            assert machine.fetch("/port").decode() == f"{address.partition(':')[2]}\n"
            assert other.connect_ex(("127.0.0.1", 9090)) != 0
            server.terminate()
            assert (server.communicate()[0], server.returncode) == ("finished\n", 0)


def test_only_a_web_server_with_another_port_leaves_the_machines_network(machine: Machine) -> None:
    machine.load("same", port=8001)
    machine.load("other", port=80)
    own = Path(f"/proc/{machine.holder_pid}/ns/net").readlink()
    script = "readlink /proc/self/ns/net; echo $PORT"
    assert machine.run("same", "command", script, **WEB, FLIGHTMODE_USUAL_PORT="8000") == (0, f"{own}\n8001\n")
    assert machine.run("other", "command", script, PORT="8001") == (0, f"{own}\n8001\n")


@pytest.mark.parametrize("address", ["127.0.0.1", "::1", ADDRESS, IPV6_ADDRESS])
def test_the_database_sees_the_applications_user_behind_a_fixed_port(machine: Machine, address: str) -> None:
    machine.load("a", port=80, user="1234")
    family, host = (socket.AF_INET6, f"[{address}]") if ":" in address else (socket.AF_INET, address)
    with machine.open_socket(family=family) as database:
        database.bind((address, 6432))
        database.listen()
        command = f"echo ready; (echo query; sleep 60) | nc {address} 6432"
        with (
            machine.serve("a", command, DATABASE_URL=f"postgresql://app:word@{host}:6432/app"),
            database.accept()[0] as client,
        ):
            assert client.recv(100) == b"query\n"
            clients = subprocess.check_output([*machine.enter(), "ss", "-Htne", "dport = :6432"], text=True)
            assert f"uid:{NOBODY} " in clients


def test_a_resolver_on_the_machines_loopback_answers_behind_a_fixed_port(machine: Machine) -> None:
    machine.load("a", port=80)
    with machine.open_socket(socket.SOCK_DGRAM) as resolver:
        resolver.bind(("127.0.0.53", 53))
        with machine.serve("a", "echo ready; nslookup -type=a shop.test") as server:
            query, asker = resolver.recvfrom(512)
            record = b"\xc0\x0c\0\1\0\1\0\0\0\1\0\4" + socket.inet_aton("10.77.0.9")
            resolver.sendto(query[:2] + b"\x81\x80\0\1\0\1\0\0\0\0" + query[12:] + record, asker)
            assert "10.77.0.9" in server.communicate()[0]


def test_the_last_response_arrives_whole_behind_a_fixed_port(machine: Machine) -> None:
    content = os.urandom(2**23)
    machine.load("a", {"large": content}, port=80)
    with (
        machine.serve("a", "echo ready; nc -l -p 80 -e cat /large") as server,
        machine.connect() as client,
        client.makefile("rb") as answer,
    ):
        assert answer.read() == content
        assert server.wait() == 0


def test_the_sites_port_is_closed_while_the_images_is(machine: Machine) -> None:
    machine.load("a", {"page": "text"}, port=80)
    home = machine.lib / "nobody"
    follow = "until [ -e /var/lib/nobody/{0} ]; do sleep 0.05; done; {1}; echo {0}"
    steps = {"start": "httpd -p 80", "stop": "killall httpd; while pidof httpd >&2; do :; done", "again": "httpd -p 80"}
    script = "; ".join(follow.format(*step) for step in steps.items())
    with machine.serve("a", f"echo ready; {script}; sleep 60") as server:
        assert server.stdout is not None
        for step in steps:
            assert machine.is_port_open() == (step == "stop")
            (home / step).touch()
            assert server.stdout.readline() == f"{step}\n"
            if step == "stop":
                machine.connect().close()
                until_blocking(lambda: not machine.is_port_open(), "the site's port is closed", 30)
            else:
                assert machine.fetch("/page") == b"text"


def test_the_web_server_ends_with_its_network(machine: Machine) -> None:
    machine.load("a", port=80)
    with machine.serve("a", WAITS) as server:
        search = ["pgrep", "--ns", str(machine.holder_pid), "--nslist", "net", "--exact", "slirp4netns"]
        os.kill(int(subprocess.check_output(search)), signal.SIGKILL)
        assert server.wait(30) == 1


_LOOK = f"""import os, pathlib, runpy, subprocess, sys
module = runpy.run_path(sys.argv[1])
os.setgroups([]); os.setresgid(*[{NOBODY}] * 3); os.setresuid(*[{NOBODY}] * 3)
print(os.access(f"/proc/{{sys.argv[2]}}/fd", os.R_OK))
module["enter_containers_namespace"](pathlib.Path("{ROOT}/containers/userns"), {{"mail": [int(sys.argv[2])]}})
print(bool(module["_list_pipe_ends"](int(sys.argv[2]))))
"""


def test_the_stall_guard_reads_the_pipes_of_an_images_user(machine: Machine) -> None:
    machine.load("a", user="1234")
    with machine.start("a", "words", "sh", "-c", "echo | { echo ready; sleep 60; }") as worker:
        assert worker.stdout is not None
        assert worker.stdout.readline() == "ready\n"
        pid = subprocess.check_output(["pgrep", "--newest", "--euid", str(FIRST_ID + 1233)], text=True).strip()
        look = [*machine.enter(), sys.executable, "-c", _LOOK, worker_processes.__file__, pid]
        seen = subprocess.run(look, stdout=subprocess.PIPE, text=True, check=False).stdout
        worker.kill()
    assert seen == "False\nTrue\n"


def test_only_the_mode_check_runs_python_through_the_entrypoint(machine: Machine) -> None:
    files = {
        "entry.sh": 'export BY=entrypoint\nexec "$@"',
        "bin/python": Entry(b'#!/bin/sh\necho "$BY $(cat "$1") $2"'),
    }
    machine.load("a", files, entrypoint=["sh", "/entry.sh"])
    (machine.lib / "app/probe").write_text("probe")
    request = '{"command": "a  $b"}'
    assert machine.run("a", "python", f"{ROOT}/probe", request) == (0, f" probe {request}\n")
    assert machine.run("a", "check", f"{ROOT}/probe", request) == (0, f"entrypoint probe {request}\n")
