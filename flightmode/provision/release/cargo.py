"""Compiles Flightmode's Rust on this machine, if Flightmode runs from a checkout."""

import os
import platform
import subprocess
import sys
from pathlib import Path

from flightmode.errors import RequestWrong, StepFailed
from flightmode.provision.release.binaries_and_platforms import OUTPUTS, PROGRAMS, Binaries, HostPlatform
from flightmode.provision.release.local_rust import has_current_rust
from flightmode.provision.release.read_installed_source import Files, read_cargo_workspace

PROFILE = "SETUPTOOLS_RUST_CARGO_PROFILE"
"""The variable that chooses cargo's profile.  `pip install` obeys it too."""
_OUTPUT = {"release": "target/release", "dev": "target/debug"}
_TAIL = 1500


def chosen_profile() -> str:
    """Return cargo's profile: `release`, or `dev` for tests.  Raises RequestWrong."""
    profile = os.environ.get(PROFILE) or "release"
    if profile not in _OUTPUT:
        text = f"{PROFILE} is {profile!r}: set it to `release` or `dev`, or leave it unset"
        raise RequestWrong(text, hint="flightmode provision --help")
    return profile


def cargo_argv(profile: str) -> list[str]:
    """Return the command that compiles all parts, in the workspace's directory."""
    packages = [word for name in ("flightmode-py", *PROGRAMS) for word in ("--package", name)]
    return ["cargo", "build", "--locked", "--profile", profile, "--target-dir", "target", *packages]


def cargo_output_dir(profile: str) -> str:
    """Return the directory in which that command leaves them."""
    return _OUTPUT[profile]


def can_compile_locally_for(kind: HostPlatform, checkout: Path) -> bool:
    """Whether this machine's Rust is new enough, and such a host could run what it compiles."""
    if sys.platform != "linux" or os.environ.get("FLIGHTMODE_RUST") == "no":
        return False
    library, number = platform.libc_ver()
    is_old_enough = library == "glibc" and int(number.split(".")[1]) <= kind.glibc_version
    return is_old_enough and platform.machine() == kind.machine and has_current_rust(checkout)


def compile_locally(checkout: Path, sources: Files, profile: str) -> Binaries:
    """Compile in the checkout, which must still have these sources.  Raises StepFailed."""
    outputs = [checkout / cargo_output_dir(profile) / name for name in OUTPUTS]
    # Otherwise old binaries could pass for new ones.  Cargo links them again, even if up to date.
    for path in outputs:
        path.unlink(missing_ok=True)
    done = subprocess.run(
        [*cargo_argv(profile), "--quiet"],
        cwd=checkout,
        env={**os.environ, "PYO3_PYTHON": sys.executable, "PYO3_BUILD_EXTENSION_MODULE": "1"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    )
    if done.returncode != 0:
        raise StepFailed(f"cargo failed in {checkout}:\n{done.stderr.strip()[-_TAIL:]}")
    if read_cargo_workspace(checkout) != sources:
        raise StepFailed(f"the Rust sources in {checkout} changed while cargo compiled them")
    try:
        return Binaries.from_outputs({path.name: path.read_bytes() for path in outputs})
    except FileNotFoundError as missing:
        raise StepFailed(
            f"cargo succeeded, but did not write {missing.filename}. Unset CARGO_BUILD_TARGET and "
            "cargo's `build.target`, or set FLIGHTMODE_RUST=no so that a server compiles"
        ) from None
