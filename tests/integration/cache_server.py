"""One real Redis on loopback, started from the files that `provision` writes."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import redis
from ports import free_port
from redis.backoff import NoBackoff
from redis.retry import Retry

from flightmode.config import parse
from flightmode.daemon.cache import Local
from flightmode.model import cache as names
from flightmode.parts.cache.provision.bundle import files_of_cache, password
from flightmode.pki import Authority
from flightmode.provision.desired import Bundle
from flightmode.provision.parts import wanted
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
    def local(self) -> Local:
        return Local(self.home)

    def build_url(self, database: int = 0, account: str = names.APP) -> str:
        return f"unix://{account}:{password(self.home, account)}@{self.home}/s?db={database}"

    def connect(self, database: int = 0, account: str = names.APP) -> redis.Redis:
        return redis.Redis.from_url(self.build_url(database, account), retry=Retry(NoBackoff(), 0))


@contextmanager
def run_cache_server(home: Path, settings: str = "") -> Iterator[CacheServer]:
    """Run the server.  `settings` are more lines of [cache]."""
    config = parse(f"{_TOML}server_port = {free_port()}\n{settings}")
    Authority.create("main").save(home / "ca")
    (home / "tls").mkdir()
    for file in wanted(config, "ams", Bundle({}, cache=files_of_cache(config, home, "ams"))).files:
        if file.path.startswith(names.DIRECTORY):
            text = file.content.decode().replace(names.DIRECTORY, str(home))
            Path(file.path.replace(names.DIRECTORY, str(home))).write_text(text)
    argv = ["redis-server", str(home / names.SERVER_CONF), "--unixsocket", f"{home}/s"]
    process = subprocess.Popen(argv, cwd=home, stdout=subprocess.DEVNULL)
    try:
        server = CacheServer(home, process)
        with server.connect() as client:
            until_blocking(client.ping, "Redis answers", not_yet=redis.ConnectionError)
        yield server
    finally:
        process.kill()
        process.wait(WAIT_S)
