"""Copies onto running hosts what each of them would otherwise build for itself.

`provision` and `upgrade` still run every step.  A step compares what it finds with what it wants, so an
outdated copy is not used.  A host that is added or replaced later gets no copy, and builds as usual.
"""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from flightmode.model.hosts.host_process_releases import CURRENT, RELEASES
from hosts.cloud_image import compiled_layer
from hosts.commands import run
from hosts.image import CACHE, image_with_packages, made_once
from hosts.installation import installation
from hosts.lab import Hosts
from hosts.release_layer import release_layer

_RELEASES = RELEASES.lstrip("/")
_DATABASES = ("ams", "fra")


def copy_library(hosts: Hosts) -> None:
    """Give both database nodes the proxy's library for Debian 12's PostgreSQL, and the usual locale."""
    layer = compiled_layer(image_with_packages(), installation().home)
    for pattern in ("usr/lib/postgresql/*/lib/plugins", "usr/lib/locale/en_US.UTF-8"):
        (built,) = layer.glob(pattern)
        for name in _DATABASES:
            _copy_into(hosts.machines[name].root / built.parent.relative_to(layer), built)


def copy_new_release(hosts: Hosts) -> None:
    """Put the checkout's release beside the running one.

    Call it after the old release's last installation, which would delete it as unused.
    """
    _copy_release(release_layer(installation(), image_with_packages()), hosts)


@contextmanager
def reuse_old_release(hosts: Hosts, commit: str) -> Iterator[None]:
    """Keep the release that this commit's `provision` installs in the block, and give it to later stories."""
    kept = CACHE / f"release-{commit}-on-{image_with_packages().name}"
    if kept.exists():
        _copy_release(kept, hosts)
    yield
    root = hosts.machines[_DATABASES[0]].root
    release = root / _RELEASES / (root / CURRENT.lstrip("/")).readlink().name
    made_once(CACHE, kept.name, lambda draft: _copy_into(draft / _RELEASES, release))


def _copy_release(layer: Path, hosts: Hosts) -> None:
    (release,) = (layer / _RELEASES).iterdir()
    with ThreadPoolExecutor() as threads:
        list(threads.map(lambda each: _copy_into(each.root / _RELEASES, release), hosts.machines.values()))


def _copy_into(directory: Path, source: Path) -> None:
    run("install", "-d", "-m", "755", str(directory))
    run("cp", "-a", str(source), str(directory))
