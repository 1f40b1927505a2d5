"""The lab of docs/tutorial/shop.md: five hosts that get Python packages from a directory."""

import hashlib
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import NamedTemporaryFile

from flightmode.model.app.app_paths import CURRENT
from hosts.commands import run
from hosts.image import CACHE, made_once
from hosts.installation import CHECKOUT
from tests.hosts.machines import FLIGHTMODE, NODES, Ran
from tests.hosts.web_lab import OLD_DJANGO, Shop, lab

PAGE = CHECKOUT / "docs" / "tutorial" / "shop.md"
EXAMPLE = CHECKOUT / "examples" / "shop"
WEBS = ("web1", "web2")

_EXPORT = "export FLIGHTMODE_CONFIG=$PWD/cluster/flightmode.toml"
_GIT = {
    "GIT_CONFIG_GLOBAL": os.devnull,
    **dict.fromkeys(("GIT_AUTHOR_NAME", "GIT_COMMITTER_NAME"), "founder"),
    **dict.fromkeys(("GIT_AUTHOR_EMAIL", "GIT_COMMITTER_EMAIL"), "founder@example.test"),
}
_COMMAND_S = 600.0
_DAY_S = 86400
_WHEELS = "opt/wheels"
_SETTINGS = {
    "etc/pip.conf": f"[global]\nno-index = true\nfind-links = /{_WHEELS}\n",
    "etc/uv/uv.toml": f'python-downloads = "never"\nno-index = true\nfind-links = ["/{_WHEELS}"]\n',
}


@contextmanager
def bare_hosts() -> Iterator[Shop]:
    """Boot the hosts, and give the founder a checkout.  The domain has no record yet."""
    with lab(PAGE, (*NODES, *WEBS), make_wheels_layer(), (), _DAY_S) as site:
        for part in ("examples", "client"):
            shutil.copytree(CHECKOUT / part, site.me.home.parent / "flightmode" / part)
        yield site


def types(site: Shop, line: str, *, succeeds: bool = True) -> Ran:
    """Run a line of the page in the founder's shell, and assert how it ended."""
    began_s = time.monotonic()
    with killed(site, line) as shell:
        out, _ = shell.communicate(timeout=_COMMAND_S)
    took_s = time.monotonic() - began_s
    print(f"{out}-> {shell.returncode} in {took_s:.1f} s")
    assert (shell.returncode == 0) == succeeds, out
    return Ran(shell.returncode, out, took_s)


@contextmanager
def killed(site: Shop, line: str) -> Iterator[subprocess.Popen[str]]:
    """Start a line of the page.  If it still runs at the end of the block, it gets SIGKILL."""
    examples = {f"10.0.0.{n}": site.address(name) for n, name in enumerate(NODES, 1)}
    examples |= {"~/.ssh/id_ed25519": str(site.me.hosts.key), "YOUR-TOKEN": site.knot.secret}
    script = f"""flightmode() {{ {shlex.join(FLIGHTMODE)} "$@"; }}
pip() {{ {shlex.join((sys.executable, "-m", "pip"))} "$@"; }}
{site.of_the_page(_EXPORT, {})}
{site.of_the_page(line, examples)}"""
    wheels = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(make_wheels_layer() / _WHEELS)}
    print(f"$ {line}")
    with subprocess.Popen(
        ["sh", "-ec", script],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env={**(site.me.environment or os.environ), **_GIT, **wheels},
        cwd=site.me.home.parent,
        start_new_session=True,
    ) as shell:
        try:
            yield shell
        finally:
            if shell.poll() is None:
                os.killpg(shell.pid, signal.SIGKILL)
                print(f"{shell.communicate()[0]}-> killed")


def running(site: Shop) -> list[str]:
    """Return the release that each machine's link names."""
    roots = (site.me.hosts.machines[name].root for name in WEBS)
    return [(root / CURRENT.lstrip("/")).readlink().name for root in roots]


def make_wheels_layer(python: str = "3.11", more: tuple[str, ...] = ()) -> Path:
    """Return a layer with uv, the shop's requirements and `more`, where pip and uv find them."""
    lines = (EXAMPLE / "requirements.txt").read_text().splitlines()
    # redis-py and psycopg need these on older Pythons, and pip judges that by its own Python.
    backports = ("async-timeout", "typing-extensions")
    wanted = ["uv", "setuptools", *backports, *more, *(line for line in lines if line[:1].isalpha())]
    pins = (CHECKOUT / "requirements" / "constraints.txt").read_text()
    # Django 6 does not run on Debian 12's Python.
    pins = re.sub(r"(?mi)^django==.*", OLD_DJANGO, pins) if python == "3.11" else pins

    def make(draft: Path) -> None:
        with NamedTemporaryFile("w") as file:
            print(pins, file=file, flush=True)
            options = ("-q", "--only-binary=:all:", f"--python-version={python}", f"--constraint={file.name}")
            run(sys.executable, "-m", "pip", "download", *options, f"--dest={draft / _WHEELS}", *wanted)
        for name, text in _SETTINGS.items():
            (draft / name).parent.mkdir(parents=True, exist_ok=True)
            (draft / name).write_text(text)

    digest = hashlib.sha256(f"{wanted}{_SETTINGS}{pins}".encode()).hexdigest()
    return made_once(CACHE, f"wheels-{python}-{digest[:8]}", make)
