"""Builds of the released commits, for stories that upgrade from them.

`python -m tests.hosts.released` builds them ahead of time.  They are cached beside the hosts'
image, so all checkouts of a machine share them.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from hosts.commands import HostsFailed
from hosts.image import CACHE, made_once
from tests.tiers.release import LAST_RELEASE

ROOT = Path(__file__).parents[2]
OLDEST = "efdf1e11"
"""0.3.0, the oldest release that `upgrade` accepts."""
TOO_OLD = "29227828"
FAST_BUILD = {"SETUPTOOLS_RUST_CARGO_PROFILE": "dev", "CARGO_TARGET_DIR": str(CACHE / "release-target")}
"""Cargo's dev profile compiles fastest, and all releases share the objects of their dependencies."""


def environment_of(commit: str) -> dict[str, str]:
    """Return the environment in which `python -m flightmode.cli.main` runs that release.

    The release gets the versions of its dependencies that it was tested with.
    """
    built = made_once(CACHE, f"release-{commit}", lambda draft: _build(commit, draft))
    site = made_once(CACHE, f"release-{commit}-{sys.implementation.cache_tag}", lambda draft: _install(built, draft))
    return {**os.environ, "PYTHONPATH": str(site)}


def _install(built: Path, into: Path) -> None:
    (wheel,) = built.glob("flightmode-*.whl")
    _pip("install", "--target", str(into), "--constraint", str(built / "constraints.txt"), str(wheel))


def _build(commit: str, into: Path) -> None:
    """Build the commit's wheel."""
    with tempfile.TemporaryDirectory(prefix="flightmode-release-") as directory:
        source = Path(directory)
        archive = source / "source.tar"
        _run("git", "-C", str(ROOT), "archive", "--output", str(archive), commit)
        # With the commit's file times, Cargo would reuse objects built from another commit.
        _run("tar", "--extract", "--touch", "--file", str(archive), "--directory", directory)
        _pip(
            *("wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", str(into), directory),
            **FAST_BUILD,
        )
        (into / "constraints.txt").write_text((source / "requirements/constraints.txt").read_text())


def _pip(*words: str, **environment: str) -> None:
    quietly = ("--quiet", "--disable-pip-version-check")
    _run(sys.executable, "-m", "pip", *words, *quietly, **environment)


def _run(*argv: str, **environment: str) -> None:
    done = subprocess.run(argv, capture_output=True, text=True, env={**os.environ, **environment})
    if done.returncode != 0:
        raise HostsFailed(f"{' '.join(argv)}: {done.stderr[-3000:]}")


if __name__ == "__main__":
    for released in sys.argv[1:] or (TOO_OLD, OLDEST, LAST_RELEASE):
        print(released, environment_of(released)["PYTHONPATH"], flush=True)
