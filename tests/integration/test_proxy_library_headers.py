"""The proxy's library compiles on a node that has only a compiler."""

import pytest

from bench.harness.postgres_servers import BIN
from flightmode.postgres.proxy_library import build
from flightmode.postgres.proxy_library.cache_dir import default_cache_dir, lock_cache_dir
from flightmode.postgres.proxy_library.headers import find_header_dirs
from flightmode.postgres.proxy_library.installation import read_installation, run_tool

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def test_the_library_needs_only_the_headers_that_a_node_has() -> None:
    """A developer's machine has more, such as those of ICU, so a build there proves nothing."""
    postgres = read_installation(BIN)
    with lock_cache_dir(default_cache_dir()):
        includes = [f"-isystem{directory}" for directory in find_header_dirs(postgres, default_cache_dir())]
    sources = [str(source) for source in build.SOURCES.iterdir() if source.name.endswith(".c")]
    listed = run_tool("gcc", "-M", "-D_GNU_SOURCE", *includes, *sources).split()
    of_system = sorted({header for header in listed if header.startswith("/usr/include/")})
    packages = {line.split(":")[0] for line in run_tool("dpkg-query", "--search", *of_system).splitlines()}
    assert packages == {"libc6-dev", "linux-libc-dev"}
