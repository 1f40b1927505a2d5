"""The part of the build that depends on the machine.  pyproject.toml has the rest.

On Linux with a current Rust, the wheel gets the proxy as its extension module, and the programs of rust/.
Elsewhere it gets none of them, which is enough for the operator's commands.  Every wheel holds
the Rust sources, so that `flightmode provision` can have a host compile them.
"""

import os
import runpy
import shutil
import sys
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py
from setuptools_rust import RustBin, RustExtension, build_rust

ROOT = Path(__file__).parent
VERSIONS = runpy.run_path(str(ROOT / "flightmode" / "version.py"))
VERSION = VERSIONS["version_from_source"](ROOT)
LOCAL_RUST = runpy.run_path(str(ROOT / "flightmode" / "provision" / "release" / "local_rust.py"))
FAILED = """
Flightmode's proxy and fence did not compile: cargo's message is above. They need a C compiler
beside Rust. To manage servers from this machine, you need neither of them here:
put FLIGHTMODE_RUST=no in front of the install command, and a server compiles them later.
"""


class BuildPackage(build_py):
    """Adds the version and the Rust sources to the package."""

    def run(self) -> None:
        if self.editable_mode:
            super().run()
            return
        package = Path(self.build_lib) / "flightmode"
        # An earlier build in this directory may have left modules that no longer exist.
        shutil.rmtree(package, ignore_errors=True)
        super().run()
        (package / VERSIONS["STAMP"]).write_text(f"{VERSION}\n")
        unused = shutil.ignore_patterns("target", "tests", "examples", ".*")
        shutil.copytree(ROOT / "rust", package / "_rust" / "rust", ignore=unused)
        for name in ("Cargo.toml", "Cargo.lock"):
            shutil.copy(ROOT / name, package / "_rust")


class BuildRust(build_rust):
    """Says how to install without Rust when the compiler fails.  The build fails all the same."""

    def run(self) -> None:
        try:
            super().run()
        except Exception:
            print(FAILED, file=sys.stderr)
            raise


def compiled() -> list[RustExtension]:
    """Return what cargo builds on this machine."""
    wanted = os.environ.get("FLIGHTMODE_RUST", "")
    if wanted not in ("", "no"):
        sys.exit(f"FLIGHTMODE_RUST is {wanted!r}: set it to `no`, or leave it unset")
    if wanted == "no" or sys.platform != "linux" or not LOCAL_RUST["has_current_rust"](ROOT):
        return []
    # Each entry is a run of cargo, and each choice of packages has its own features, for which cargo would
    # compile the dependencies again.  So the first run compiles everything, and the others find it done.
    environment = {**os.environ, "PYO3_BUILD_EXTENSION_MODULE": "1"}
    # The version is judged above.  `./dev wheel` names an older compiler for ARM in RUSTC.
    arguments = ["--locked", "--ignore-rust-version"]
    options = {"debug": False, "args": [*arguments, "--workspace"], "env": environment}
    return [
        RustBin("flightmode-fence", "rust/fence/Cargo.toml", **options),
        RustBin("flightmode-wal", "rust/wal/Cargo.toml", **options),
        RustBin("flightmode-scheduler", "rust/scheduler/Cargo.toml", **options),
        RustBin("flightmode-cache-relay", "rust/cache/Cargo.toml", **options),
        RustExtension("flightmode._native", "rust/py/Cargo.toml", debug=False, args=arguments),
    ]


setup(
    version=VERSION,
    rust_extensions=compiled(),
    cmdclass={"build_py": BuildPackage, "build_rust": BuildRust},
)
