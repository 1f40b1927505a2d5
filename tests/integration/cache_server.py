"""One real Redis on loopback, started from the files that `provision` writes."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from bench.harness.ports import free_port
from flightmode.config import parse_config
from flightmode.model.app import cache
from flightmode.parts.cache.local_node import LocalCacheNode
from flightmode.parts.cache.provision.credentials import account_password, read_cache_credentials
from flightmode.pki import CertificateAuthority
from flightmode.provision.desired.desired_state import HostBundle
from flightmode.provision.desired_with_parts import build_desired_host
from tests.wait import WAIT_S, until_blocking

_TOML = """[cluster]
name = "main"
[nodes.ams]
host = "127.0.0.1"
[nodes.fra]
host = "127.0.0.2"
[nodes.wit]
host = "127.0.0.3"
kind = "witness"
[cache]
memory_mb = 16
"""


@dataclass(frozen=True)
class CacheServer:
    """The server of the node ams.  A socket file takes the place of the local address."""

    home: Path
    process: subprocess.Popen[bytes]

    @property
    def local(self) -> LocalCacheNode:
        return LocalCacheNode(self.home)

    def build_url(self, database: int = 0, account: str = cache.APP) -> str:
        return f"unix://{account}:{account_password(self.home, account)}@{self.home}/s?db={database}"

    def connect(self, database: int = 0, account: str = cache.APP) -> redis.Redis:
        return redis.Redis.from_url(self.build_url(database, account), retry=Retry(NoBackoff(), 0))


@contextmanager
def run_cache_server(home: Path, settings: str = "") -> Iterator[CacheServer]:
    """Run the server.  `settings` are more lines of [cache]."""
    config = parse_config(f"{_TOML}server_port = {free_port()}\n{settings}")
    CertificateAuthority.create("main").save(home / "ca")
    (home / "tls").mkdir()
    for file in build_desired_host(
        config, "ams", HostBundle({}, cache=read_cache_credentials(config, home, "ams"))
    ).files:
        if file.path.startswith(cache.DIRECTORY):
            text = file.content.decode().replace(cache.DIRECTORY, str(home))
            Path(file.path.replace(cache.DIRECTORY, str(home))).write_text(text)
    argv = ["redis-server", str(home / cache.SERVER_CONF), "--unixsocket", f"{home}/s"]
    process = subprocess.Popen(argv, cwd=home, stdout=subprocess.DEVNULL)
    try:
        server = CacheServer(home, process)
        with server.connect() as client:
            until_blocking(client.ping, "Redis answers", not_yet=redis.ConnectionError)
        yield server
    finally:
        process.kill()
        process.wait(WAIT_S)
