"""Runs a lab's etcd members as their unit does: behind the guard, and again after each exit."""

import asyncio
import random
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from flightmode.config import locations_of
from flightmode.config.derived.derived_values import etcd_endpoints
from flightmode.config.derived.etcd_command import etcd_argv, etcd_environment, etcd_initial_cluster
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.errors import StoreError
from flightmode.model.cluster.etcd_start import ENDPOINTS_VARIABLE, MEMBER_VARIABLE
from flightmode.store.etcd_members import EtcdHealth
from tests.wait import until


def zero_file(path: Path, keep_bytes: int = 0) -> None:
    size_bytes = path.stat().st_size
    with path.open("r+b") as file:
        file.truncate(keep_bytes)
        file.truncate(size_bytes)


def randomize_file(path: Path) -> None:
    path.write_bytes(random.Random(1).randbytes(path.stat().st_size))


def empty_file(path: Path) -> None:
    path.write_bytes(b"")


def _garble(path: Path) -> None:
    with path.open("r+b") as file:
        at = file.read(1 << 20).rindex(b"/filler")
        file.seek(at)
        file.write(b"garbage")


DAMAGE: dict[str, tuple[str, Callable[[Path], None]]] = {
    "gone": ("member", shutil.rmtree),
    "log gone": ("member/wal", shutil.rmtree),
    "log of NULs": ("member/wal/*.wal", zero_file),
    "log cut": ("member/wal/*.wal", lambda path: zero_file(path, 4096)),
    "log garbled": ("member/wal/*.wal", _garble),
    "db empty": ("member/snap/db", empty_file),
    "db of NULs": ("member/snap/db", zero_file),
    "snapshots of NULs": ("member/snap/*.snap", zero_file),
}


def damage_etcd(data_dir: Path, how: str) -> None:
    pattern, damage = DAMAGE[how]
    paths = list(data_dir.glob(pattern))
    assert paths
    for path in paths:
        damage(path)


async def boot_etcd(cluster: DemoCluster, name: str, *options: str, prepared_id: int = 0) -> asyncio.subprocess.Process:
    config, home = cluster.config, cluster.directory / name
    (home / "guard").mkdir(exist_ok=True)
    guard = [sys.executable, "-m", "flightmode.daemon.etcd_guard", "start", str(home / "guard")]
    etcd = etcd_argv(config, name, home / "etcd", locations_of(config, name).tls_dir)
    env = etcd_environment(config, name) | {
        "ETCD_INITIAL_CLUSTER": etcd_initial_cluster(config),
        ENDPOINTS_VARIABLE: " ".join(etcd_endpoints(config)),
        MEMBER_VARIABLE: f"{prepared_id:x}",
        "RUNTIME_DIRECTORY": tempfile.mkdtemp(dir=home),
    }
    argv = ["sh", "-c", 'while :; do "$@"; sleep 1; done', "sh", *guard, *etcd, *options]
    return await cluster.lab.spawn(name, argv, log=home / "etcd.log", env=env)


async def wait_for_voters(cluster: DemoCluster, within_s: float = 60.0) -> dict[str, int]:
    """Wait until each node's member votes and has caught up, and return their IDs."""

    async def look() -> dict[str, int]:
        health = (await cluster.etcd_members.health()).values()
        well = {x.id for x in health if isinstance(x, EtcdHealth) and x.leader_id and not x.learner}
        return {x.name: x.id for x in await cluster.etcd_members.list() if x.id in well}

    found: dict[str, int] = await until(look, "three voters", within_s, holds=lambda x: len(x) == 3, not_yet=StoreError)
    return found
