"""Measures what an idle primary runs besides its node: the proxy, an entry, the cache and the jobs.

    ./dev bench parts_idle [--minutes 1] [--settle 10]

Everything runs on loopback.  CPU time is in percent of one core.  PSS counts a shared page in parts,
so it falls when the machine runs more such processes.  `own` is the anonymous part of it, which doesn't.
`./dev bench idle` measures the node's own processes.
"""

import asyncio
import compileall
import sys
import time
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Annotated

import clean_exit
import psutil
import typer
from ports import free_port
from web_cluster import web_cluster

import flightmode
from flightmode.config import Config, parse_config
from flightmode.config.derived_values import jobs_of
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, DATABASES, NODES
from flightmode.model import cache
from flightmode.model.jobs import JobRunnerSettings
from flightmode.parts.cache.provision.credentials import read_cache_credentials
from flightmode.pki import CertificateAuthority
from flightmode.provision.desired_state import HostBundle
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.store import codec

_JOBS = '[app]\ncommand = "false"\n[jobs.invoices]\nschedule = "0 3 1 1 *"\ncommand = "true"\n'

Processes = dict[str, list[psutil.Process]]


def main(
    minutes: Annotated[float, typer.Option(min=0.1, max=60)] = 1.0,
    settle: Annotated[float, typer.Option(help="Seconds until it counts.", min=0)] = 10.0,
) -> None:
    """The price of the optional parts, when nobody uses them."""
    # A process that compiles its modules keeps more memory than an installed one.
    compileall.compile_dir(Path(flightmode.__file__).parent, quiet=1)
    asyncio.run(_measure(minutes * 60, settle))


async def _measure(for_s: float, settle_s: float) -> None:
    async with web_cluster((*NODES, APP), _JOBS) as web, AsyncExitStack() as stack:
        cluster, entry = web.cluster, next(iter(web.entries))
        assert entry.controller is not None
        assert entry.haproxy is not None
        assert entry.nginx is not None
        pids = {"proxy": cluster.find_process(APP, "proxy").pid, "job runner": await _start_job_runner(cluster)}
        pids |= {"controller": entry.controller.pid, "HAProxy of the entry": entry.haproxy.pid}
        pids |= {"nginx": entry.nginx.pid, **await _start_cache(cluster, stack)}
        await asyncio.sleep(settle_s)
        found = {name: [psutil.Process(pid), *psutil.Process(pid).children()] for name, pid in pids.items()}
        found["evictor"] = _find_evictor(_cache_path(cluster, DATABASES[0], cache.DIRECTORY))
        found["all"] = [each for some in found.values() for each in some]
        before, began_s = {name: _spent_s(some) for name, some in found.items()}, time.monotonic()
        await asyncio.sleep(for_s)
        took_s = time.monotonic() - began_s
        print("| what | processes | CPU | PSS, MB | own, MB |\n|---|---:|---:|---:|---:|")
        for name, some in found.items():
            cpu = (_spent_s(some) - before[name]) / took_s
            print(f"| {name} | {len(some)} | {cpu:.2%} | {_mb(some, 'Pss'):.1f} | {_mb(some, 'Pss_Anon'):.1f} |")


async def _start_job_runner(cluster: DemoCluster) -> int:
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
    for each in ("etc/tls", "var", "run", "run-proxy"):
        (home / node / each).mkdir(parents=True)
    bundle = HostBundle({}, cache=read_cache_credentials(config, home, node))
    for file in build_desired_host(config, node, bundle).files:
        if file.path.startswith(cache.DIRECTORY):
            Path(_cache_path(cluster, node, file.path)).write_text(_cache_path(cluster, node, file.content.decode()))


async def _start_cache(cluster: DemoCluster, stack: AsyncExitStack) -> dict[str, int]:
    """Start the cache from the files that `provision` writes, and return the first node's pids."""
    lab, home, pids = cluster.lab, cluster.lab.scratch_dir / "cache", {}
    nodes = "".join(f'[nodes.{name}]\nhost = "{lab.hosts[name].address}"\n' for name in NODES)
    ports = "".join(f"{key} = {free_port()}\n" for key in ("port", "server_port", "sentinel_port"))
    config = parse_config(f'[cluster]\nname = "main"\n{nodes}kind = "witness"\n[cache]\nmemory_mb = 32\n{ports}')
    CertificateAuthority.create("main").save(home / "ca")
    for name in reversed(NODES):
        _write_cache_files(cluster, config, home, name)
        directory = _cache_path(cluster, name, cache.DIRECTORY)
        for what, verb in (("Sentinel", "sentinel"), ("Redis", "server"))[: 2 if name in DATABASES else 1]:
            argv = [sys.executable, "-m", "flightmode.daemon.cache", verb, directory]
            process = await lab.spawn(name, argv, log=home / f"{name}.log")
            stack.push_async_callback(_kill_redis, process)
            pids[what] = process.pid
    argv = ["haproxy", "-W", "-f", f"{directory}/{cache.PROXY_CONF}"]
    return pids | {"HAProxy of the cache": (await lab.spawn(APP, argv, log=home / "haproxy.log")).pid}


async def _kill_redis(process: asyncio.subprocess.Process) -> None:
    """Redis writes its title over the mark in its environment, so the lab would not find it."""
    with suppress(ProcessLookupError):
        process.kill()
    await process.wait()


def _find_evictor(directory: str) -> list[psutil.Process]:
    """Return it with the shell that restarts it.  They are no children of the server."""
    commands = ((each, " ".join(each.info["cmdline"] or ())) for each in psutil.process_iter(["cmdline"]))
    found = [each for each, command in commands if "evict" in command and command.endswith(directory)]
    if not found:
        raise RuntimeError("the cache's server has not started")
    return found


def _spent_s(processes: list[psutil.Process]) -> float:
    """Read the scheduler's nanoseconds, because an idle process spends less than a clock tick."""
    threads = (path for each in processes for path in Path(f"/proc/{each.pid}/task").glob("*/schedstat"))
    return sum(int(path.read_text().split()[0]) for path in threads) / 1e9


def _mb(processes: list[psutil.Process], field: str) -> float:
    lines = (line for each in processes for line in Path(f"/proc/{each.pid}/smaps_rollup").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith(f"{field}:")) * 1024 / 1e6


if __name__ == "__main__":
    clean_exit.run(main)
