"""Measures deploys of an image on small hosts: the time beside `podman pull`, the disk, and the memory.

    ./dev bench images [--suite trixie] [--releases 5]

It needs root.  Two database nodes of 1 GB run the image behind their entries, as a web server and a worker.  The image
is a bare Debian with BusyBox, and each release changes a last layer of 0.4 MB.

After each deploy, plain podman pulls the same image from the registry, on one of those nodes and into a store of its
own.  A node's time counts from the deploy's line "fetching" to "unpacked", and both nodes work at once.  The hosts have
no network delay and no disk flushes.
"""

import os
import statistics
import sys
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Final

import tomlkit
import typer

from bench.harness.build_label import label_other_build
from bench.web.deploys_timeline import Lines, format_lines, time_lines
from flightmode.model.app.app_paths import PRODUCTION
from flightmode.pki import CertificateAuthority, write_private
from hosts import providers
from hosts.image import image, image_with_packages
from hosts.installation import installation
from hosts.lab import Hosts
from hosts.machine import Disk
from tests.hosts.machines import NODES, Founder
from tests.image_tools import PASSWORD, USER, Registry, run_registry
from tests.images import BUSYBOX, Entry, Files, SampleImage, symlink

_SIZES_MB: Final = {"ams": 960, "fra": 960, "wit": 448}
"""What the kernel of a machine with 1 GB or 512 MB leaves to its programs."""
_MEASURED: Final = "ams"
_DOMAIN: Final = "shop.example.test"
_CHANGED_BYTES: Final = 400_000
_SETTINGS: Final = {
    "entry": {"domains": [_DOMAIN], "machines": ["ams", "fra"], "certificate": "own", "health_path": "/health"},
    "app": {"command": "/busybox httpd -f -p $PORT -h /srv", "workers": {"mail": "sleep infinity"}},
}


@dataclass(frozen=True, slots=True)
class ImageBench:
    """A provisioned cluster, and a registry that its hosts can reach."""

    me: Founder
    registry: Registry
    memory: providers.Memory

    def deploy(self, reference: str) -> Lines:
        """Return the deploy's lines with their times."""
        argv = [*self.me.program, "deploy", "--image", reference, "--config", str(self.me.toml)]
        return time_lines(argv, self.me.environment or os.environ)

    def time_plain_pull(self, reference: str) -> float:
        """Return the seconds that `podman pull` takes on the node."""
        store = "--root=/var/lib/containers/plain --runroot=/run/plain --storage-driver=overlay"
        pull = f"podman {store} pull --quiet --tls-verify=false --creds={USER}:{PASSWORD} {reference}"
        timed = f"bash -c 'TIMEFORMAT=%R; time {pull} >/dev/null' 2>&1"
        return float(self.me.hosts.ssh(_MEASURED, timed).split()[-1])

    def measure_disk_mb(self, *paths: str) -> int:
        """Return the space that these directories take on the node."""
        return int(self.me.hosts.ssh(_MEASURED, f"du -smxc {' '.join(paths)}").split()[-2])


def read_debian(root: Path) -> Files:
    """Return a bare Debian as a layer, without apt's downloads."""
    files = dict[str, Entry]()
    for path in sorted(root.rglob("*")):
        name = str(path.relative_to(root))
        if name.startswith(("var/cache/apt/", "var/lib/apt/lists/", "dev/")):
            continue
        if path.is_symlink():
            files[name] = symlink(os.readlink(path))
        elif path.is_dir():
            files[name] = Entry(mode=path.stat().st_mode & 0o7777, kind=tarfile.DIRTYPE)
        else:
            files[name] = Entry(path.read_bytes(), path.stat().st_mode & 0o7777)
    return files | {"busybox": Entry(BUSYBOX.read_bytes())}


@contextmanager
def open_bench(suite: str) -> Iterator[ImageBench]:
    """Boot and provision the small hosts."""
    environment = installation().environment()
    disk = Disk((image_with_packages(suite=suite),), syncs=False)
    with Hosts(NODES, dict.fromkeys(NODES, disk)) as hosts, ExitStack() as stack:
        memory = {name: stack.enter_context(providers.limited(hosts.machines[name], _SIZES_MB[name])) for name in NODES}
        hosts.boot()
        for name, size_mb in _SIZES_MB.items():
            hosts.ssh(name, providers.reports_memory(size_mb))
        scratch = hosts.scratch_dir
        (scratch / "registry").mkdir()
        registry = stack.enter_context(run_registry(scratch / "registry", hosts.entrance))
        me = Founder(hosts, scratch / "cluster", environment)
        provision_cluster(me, postgres_major=17 if suite == "trixie" else 15)
        variables = {**environment, **registry.log_in(scratch / "home"), "XDG_CACHE_HOME": str(scratch / "cache")}
        yield ImageBench(replace(me, environment=variables), registry, memory[_MEASURED])


def provision_cluster(me: Founder, postgres_major: int) -> None:
    """Type `init` and `provision`."""
    address = {name: machine.address for name, machine in me.hosts.machines.items()}
    nodes = [f"--database=ams={address['ams']}", f"--database=fra={address['fra']}", f"--witness=wit={address['wit']}"]
    me.types("init", str(me.home), f"--ssh-key={me.hosts.key}", f"--postgres={postgres_major}", "--no-backups", *nodes)
    me.toml.write_text(f"{me.toml.read_text()}\n{tomlkit.dumps(_SETTINGS)}")
    authority = CertificateAuthority.create("seller")
    pair = authority.issue_peer("shop", (_DOMAIN,))
    write_private(me.home / "secrets" / "entry-certificate", pair.certificate + pair.key)
    write_private(me.home / "secrets" / "entry-ca", authority.pem)
    me.does("provision", within_s=900.0)


def find_line_s(lines: Lines, start: str) -> float:
    """Return when the deploy has printed the first line that begins like this."""
    return next(at_s for at_s, text in lines if text.startswith(start))


def measure_releases(bench: ImageBench, debian: Files, releases: int) -> None:
    """Deploy and pull each release, and print the figures."""
    ratios = []
    for number in range(1, releases + 1):
        last_layer = {"srv/health": "ok", "srv/change": os.urandom(_CHANGED_BYTES)}
        reference = bench.registry.push("shop:live", SampleImage([debian, last_layer], compression="zstd"))
        lines = bench.deploy(reference)
        unpacked_s = find_line_s(lines, f"{_MEASURED}: unpacked")
        node_s = unpacked_s - find_line_s(lines, f"{_MEASURED}: fetching")
        pull_s = bench.time_plain_pull(reference)
        ratios.append(node_s / pull_s)
        disk_mb = bench.measure_disk_mb(PRODUCTION.image_store_dir, PRODUCTION.chunks_dir, PRODUCTION.releases_dir)
        plain_mb = bench.measure_disk_mb("/var/lib/containers/plain")
        print(f"release {number}: {node_s:.2f} s on the node, podman pull {pull_s:.2f} s", end="; ")
        print(f"unpacked {unpacked_s:.1f} s after the command's start, deployed after {lines[-1][0]:.1f} s", end="; ")
        print(f"disk {disk_mb} MB, plain podman {plain_mb} MB; memory {bench.memory.held_mb()} MB")
        if number == releases:
            print(format_lines(lines))
    print(f"a changed last layer takes {statistics.median(ratios[1:]):.1f} times as long as podman pull")


def main(
    suite: Annotated[str, typer.Option(help="The hosts' Debian.")] = "trixie",
    releases: Annotated[int, typer.Option(min=2)] = 5,
) -> None:
    """Measure one cluster."""
    debian = read_debian(image())
    with open_bench(suite) as bench:
        print(f"before the first deploy: memory {bench.memory.held_mb()} MB")
        measure_releases(bench, debian, releases)
        if kills := bench.memory.kills():
            sys.exit(f"the kernel has killed {kills} processes for lack of memory")


if __name__ == "__main__":
    with label_other_build():
        typer.run(main)
