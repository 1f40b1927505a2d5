"""Starts the job runner and the cache beside a cluster on loopback."""

import asyncio
import sys
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import psutil

from bench.harness.ports import free_port
from flightmode.config import Config, parse_config
from flightmode.config.derived.derived_values import jobs_of
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, DATABASES, NODES
from flightmode.model.app import cache
from flightmode.model.app.jobs import JobRunnerSettings
from flightmode.parts.cache.provision.credentials import read_cache_credentials
from flightmode.provision.desired.desired_state import HostBundle
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.store import codec


def build_cache_table() -> str:
    """Return [cache] of flightmode.toml, with free ports."""
    ports = "".join(f"{key} = {free_port()}\n" for key in ("port", "server_port", "sentinel_port"))
    return f"[cache]\nmemory_mb = 32\n{ports}"


async def start_job_runner(cluster: DemoCluster) -> int:
    room = cluster.lab.scratch_dir
    (room / "jobs.json").write_bytes(codec.dump(JobRunnerSettings(APP, jobs_of(cluster.config), str(room), "true")))
    argv = [sys.executable, "-m", "flightmode.daemon.jobs", str(room / "jobs.json")]
    return (await cluster.lab.spawn(APP, argv, log=room / "jobs.log", env={"DATABASE_URL": cluster.proxy_url()})).pid


def _cache_path(cluster: DemoCluster, node: str, text: str) -> str:
    """Move the cache's directories into that node's scratch directory."""
    for each in (cache.DIRECTORY, cache.STATE_DIR, cache.RUN_DIR):
        text = text.replace(each, f"{cluster.lab.scratch_dir}/cache/{node}/{each.split('/')[1]}")
    return text


def _write_cache_files(cluster: DemoCluster, config: Config, home: Path, node: str) -> None:
    for each in ("etc/tls", "var", "run"):
        (home / node / each).mkdir(parents=True)
    bundle = HostBundle({}, cache=read_cache_credentials(config, cluster.directory, node))
    for file in build_desired_host(config, node, bundle).files:
        if file.path.startswith(cache.DIRECTORY):
            Path(_cache_path(cluster, node, file.path)).write_text(_cache_path(cluster, node, file.content.decode()))


async def start_cache(cluster: DemoCluster, stack: AsyncExitStack, table: str) -> dict[str, int]:
    """Start the cache from the files that `provision` writes, and return the first node's pids."""
    lab, home, pids = cluster.lab, cluster.lab.scratch_dir / "cache", {}
    nodes = "".join(f'[nodes.{name}]\nhost = "{lab.hosts[name].address}"\n' for name in NODES)
    config = parse_config(f'[cluster]\nname = "main"\n{nodes}kind = "witness"\n{table}')
    for name in reversed(NODES):
        _write_cache_files(cluster, config, home, name)
        directory = _cache_path(cluster, name, cache.DIRECTORY)
        for what, verb in (("Sentinel", "sentinel"), ("Redis", "server"))[: 2 if name in DATABASES else 1]:
            argv = [sys.executable, "-m", "flightmode.daemon.cache", verb, directory]
            process = await lab.spawn(name, argv, log=home / f"{name}.log")
            stack.push_async_callback(_kill_redis, process)
            pids[what] = process.pid
    argv = [f"{Path(sys.executable).parent}/{cache.RELAY_PROGRAM}", directory]
    return pids | {"the cache's relay": (await lab.spawn(APP, argv, log=home / "relay.log")).pid}


async def _kill_redis(process: asyncio.subprocess.Process) -> None:
    """Redis writes its title over the mark in its environment, so the lab would not find it."""
    with suppress(ProcessLookupError):
        process.kill()
    await process.wait()


def find_evictor(cluster: DemoCluster) -> list[psutil.Process]:
    """Return the first node's, with the shell that restarts it.  They are no children of the server."""
    directory = _cache_path(cluster, DATABASES[0], cache.DIRECTORY)
    commands = ((each, " ".join(each.info["cmdline"] or ())) for each in psutil.process_iter(["cmdline"]))
    found = [each for each, command in commands if "evict" in command and command.endswith(directory)]
    if not found:
        raise RuntimeError("the cache's server has not started")
    return found
