"""The pinned Rust toolchain that a host downloads for one build."""

import os
import re
import tomllib
from pathlib import Path
from typing import Final

from flightmode.errors import RequestWrong
from flightmode.program_files import render_program

MIRROR: Final = "FLIGHTMODE_RUST_MIRROR"
"""The variable that names a mirror of Rust's download server.  The pinned hashes apply to it too."""
PINS: Final = Path(__file__).with_suffix(".toml")
TOOLCHAIN: Final = "cargo/toolchain"
"""Where the toolchain is unpacked, relative to a build's directory."""
DOWNLOAD_FAILED: Final = 90
HASH_DIFFERS: Final = 91
"""Exit statuses of `render_fetch_toolchain`, which cargo does not use."""
_OFFICIAL_SERVER: Final = "https://static.rust-lang.org"


def chosen_server() -> str:
    """Return the URL from which a host downloads.  Raises RequestWrong."""
    server = os.environ.get(MIRROR) or _OFFICIAL_SERVER
    # Any user of the host could read a password in curl's arguments.
    if not re.fullmatch(r"https?://[^\s/@?#]+(/[^\s?#]*)?", server):
        text = f"{MIRROR} must be a URL like https://example.org/rust, without a login or a query, or be unset"
        raise RequestWrong(text, hint="flightmode provision --help")
    return server.rstrip("/")


def read_pins(machine: str) -> dict[str, str]:
    """Return the SHA-256 of each archive for this processor, by its path on the server."""
    pins: dict[str, str] = tomllib.loads(PINS.read_text())[machine]
    return pins


def render_fetch_toolchain(server: str, machine: str) -> str:
    """Return a shell command that downloads the archives, checks them, and unpacks them into `TOOLCHAIN`."""
    words = [word for path, sha256 in read_pins(machine).items() for word in (f"{server}/{path}", sha256)]
    return render_program(
        __file__,
        "fetch_toolchain.sh",
        toolchain=TOOLCHAIN,
        urls_and_hashes=words,
        download_failed=DOWNLOAD_FAILED,
        hash_differs=HASH_DIFFERS,
    )
