"""Refuses the commands for servers on a machine that can't run them.

The operator's commands need only Python, so Flightmode also installs on a Mac, and without Rust.
"""

import json
import shlex
import sys
from importlib.util import find_spec
from urllib.parse import unquote, urlsplit

from flightmode.errors import ProgramMissing


def require_linux(verb: str) -> None:
    """Check that this machine runs Linux.  Raises ProgramMissing."""
    system: str = sys.platform
    if system != "linux":
        raise ProgramMissing(
            f"`flightmode {verb}` runs only on Linux. This machine can set up and manage Linux "
            "servers, and they run it",
            hint="flightmode provision --help",
        )


def require_binaries(verb: str) -> None:
    """Check for Linux, and for the compiled proxy and fence.  Raises ProgramMissing."""
    require_linux(verb)
    if find_spec("flightmode._native") is None:
        # Imported here: the services start through this module, and must start quickly.
        from importlib.metadata import distribution

        raise ProgramMissing(
            f"`flightmode {verb}` needs the compiled proxy and fence, and Flightmode was installed "
            "here without a current Rust. `flightmode provision` puts both on your servers. To run them on "
            "this machine, install gcc and Rust 1.100 or newer (with rustup: `rustup update stable`), "
            "and then install Flightmode again from its source",
            hint=reinstall_command(distribution("flightmode").read_text("direct_url.json")),
        )


def reinstall_command(direct_url: str | None) -> str:
    """Return the command that installs the same source again.

    `direct_url`: the installer's record of it (PyPA, "Direct URL Data Structure").
    """
    origin = json.loads(direct_url or "{}")
    url = origin.get("url", "")
    if "vcs_info" in origin:
        source = ["{vcs}+{url}@{commit_id}".format(url=url, **origin["vcs_info"])]
    elif origin.get("dir_info", {}).get("editable"):
        source = ["--editable", unquote(urlsplit(url).path)]
    else:
        # Reinstalling a wheel would not add the binaries, so suggest a checkout in that case.
        source = [url if url and not url.endswith(".whl") else "."]
    # Without --no-cache-dir, pip would install the wheel that it built the last time.
    again = ["install", "--force-reinstall", "--no-deps", "--no-cache-dir"]
    return shlex.join([sys.executable, "-m", "pip", *again, *source])
