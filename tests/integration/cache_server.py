"""Real Redis on loopback, started from the files that `provision` writes: one server, or a whole cache."""

import os
import subprocess
import sysconfig
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from bench.harness.ports import free_port
from flightmode.config import Config, parse_config
from flightmode.model.app import cache
from flightmode.model.app.app_paths import PRODUCTION
from flightmode.parts.cache.local_node import LocalCacheNode
from flightmode.parts.cache.provision.credentials import account_password, queue_url, read_cache_credentials
from flightmode.pki import CertificateAuthority
from flightmode.provision.desired.desired_state import HostBundle
from flightmode.provision.desired_with_parts import build_desired_host
from tests.wait import WAIT_S, until_blocking

RELAY = os.environ.get("FLIGHTMODE_TEST_RELAY", f"{sysconfig.get_path('scripts')}/{cache.RELAY_PROGRAM}")
"""Set the variable to try another build."""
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


def _write_files(config: Config, home: Path, node: str, directory: Path) -> None:
    (directory / "tls").mkdir(parents=True)
    bundle = HostBundle({}, cache=read_cache_credentials(config, home, node))
    for file in build_desired_host(config, node, bundle).files:
        if file.path.startswith(cache.DIRECTORY):
            text = file.content.decode().replace(cache.DIRECTORY, str(directory))
            Path(file.path.replace(cache.DIRECTORY, str(directory))).write_text(text)


@contextmanager
def run_cache_server(home: Path, settings: str = "") -> Iterator[CacheServer]:
    """Run the server.  `settings` are more lines of [cache]."""
    config = parse_config(f"{_TOML}server_port = {free_port()}\n{settings}")
    CertificateAuthority.create("main").save(home / "ca")
    _write_files(config, home, "ams", home)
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


@dataclass(frozen=True)
class RelayedCache:
    """The servers, of which ams has the primary, three Sentinels, and the relay of ams.  There is no evictor."""

    config: Config
    home: Path
    servers: dict[str, subprocess.Popen[bytes]]
    relay: subprocess.Popen[bytes]

    @property
    def url(self) -> str:
        return queue_url(self.config, self.home)

    def connect(self, protocol: int = 2, **options: object) -> redis.Redis:
        """Connect to `QUEUE_URL`."""
        options = {"retry": Retry(NoBackoff(), 0), "socket_timeout": WAIT_S, **options}
        return redis.Redis.from_url(self.url, protocol=protocol, **options)

    def connect_directly(self, node: str) -> redis.Redis:
        """Connect to the queue's database on a server, with all rights."""
        login = f"{cache.NODE}:{account_password(self.home, cache.NODE)}"
        return redis.Redis.from_url(f"unix://{login}@{self.home}/{node}/s?db={cache.QUEUE_DATABASE}", protocol=2)


@contextmanager
def run_relayed_cache(home: Path, workers_parent: str = "", third_kind: str = "witness") -> Iterator[RelayedCache]:
    """`workers_parent` is a cgroup that takes the place of the application's slice.  `third_kind` is that of wit."""
    ports = "".join(f"{key} = {free_port()}\n" for key in ("port", "server_port", "sentinel_port"))
    config = parse_config(_TOML.replace("witness", third_kind) + ports)
    primary = ("127.0.0.1", str(config.cache.server_port))
    CertificateAuthority.create("main").save(home / "ca")
    with ExitStack() as stack:

        def start(node: str, *argv: str) -> subprocess.Popen[bytes]:
            process = stack.enter_context(subprocess.Popen(argv, cwd=home / node, stdout=subprocess.DEVNULL))
            stack.callback(process.kill)
            return process

        for node in config.nodes:
            _write_files(config, home, node, home / node)
            sentinel = home / node / cache.SENTINEL_CONF
            text = sentinel.read_text().replace(cache.STATE_DIR, ".")
            sentinel.write_text(f"{text}sentinel monitor {cache.GROUP} {' '.join(primary)} 2\n")
        server = ("redis-server", cache.SERVER_CONF, "--unixsocket", "s")
        replicas = ("fra",) if third_kind == "witness" else ("fra", "wit")
        servers = {"ams": start("ams", *server)}
        servers |= {node: start(node, *server, "--replicaof", *primary) for node in replicas}
        for node in config.nodes:
            start(node, "redis-server", cache.SENTINEL_CONF, "--sentinel")
        settings = home / "ams" / cache.RELAY_SETTINGS
        settings.write_text(settings.read_text().replace(f"system.slice/{PRODUCTION.slice}", workers_parent))
        relayed = RelayedCache(config, home, servers, start("ams", RELAY, "."))
        with relayed.connect() as client:
            until_blocking(
                lambda: client.set("a", 1) and client.wait(len(replicas), 100),
                "the replicas",
                equals=len(replicas),
                not_yet=redis.RedisError,
            )
        yield relayed
