"""A machine in a directory that builds releases with the real tools, and a package index for it."""

import hashlib
import platform
import shutil
import subprocess
import sys
import tempfile
import threading
import zipfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from http.server import ThreadingHTTPServer
from pathlib import Path

from uv import find_uv_bin

from flightmode.config import parse_config
from flightmode.errors import BuildFailed
from flightmode.parts.app.deploy.failure_report import FailureReport
from flightmode.parts.app.deploy.rules import next_step
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import SshLink
from flightmode.parts.app.machines.provision.units import RUN_SCRIPT
from flightmode.parts.app.release.builder import choose_builder
from flightmode.parts.app.release.source.install_scripts import get_locked_uv
from flightmode.parts.app.release.source.pack import pack_release
from flightmode.provision.release.binaries_and_platforms import HostPlatform
from flightmode.provision.release.package_lock import read_own_lock
from hosts.commands import run
from hosts.file_server import QuietHandler
from hosts.image import CACHE, made_once
from tests.unit.parts.app.deploy.two_machines import WITHOUT_ENTRY
from tests.unit.parts.app.machines.scratch import GID, NOBODY, UID, Scratch
from tests.unit.parts.app.project.projects import commit

AS_USER = f"setpriv --reuid={UID} --regid={GID} --clear-groups" if UID == NOBODY else ""
SYSTEMD_RUN = f"""#!/bin/sh
while [ "${{1#--}}" != "$1" ]; do
    # The machine's own /tmp must stay where it is.
    case $1 in
    --property=BindPaths=*:/tmp) ;;
    --property=BindPaths=*) bound=${{1##*=}};;
    --property=StandardOutput=*) log=${{1#*:}};;
    esac
    shift
done
from=${{bound%:*}} to=${{bound#*:}}
[ -z "$bound" ] || {{ mv $to $to.hidden && mv $from $to; }}
{AS_USER} "$@" >> $log 2>&1 9>&-
status=$?
[ -z "$bound" ] || {{ mv $to $from && mv $to.hidden $to; }}
exit $status
"""
BUILD_SYSTEM = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'
TOOLS = ("poetry", "pdm", "pipenv")
_PACKAGES = {
    ("hats", "1.0"): 'Provides-Extra: box\nRequires-Dist: boxes; extra == "box"\n',
    ("hats", "2.0"): 'Provides-Extra: box\nRequires-Dist: boxes; extra == "box"\n',
    ("boxes", "1.0"): "",
    ("boxes", "2.0"): "",
    ("caps", "1.0"): "Requires-Dist: hats>=2\n",
    ("modern", "1.0"): "Requires-Python: >=3.12\n",
}
_LIST = "import importlib.metadata as m; print(*(f'{d.name}=={d.version}' for d in m.distributions()))"


def write_wheel(directory: Path, name: str, files: Mapping[str, bytes], version: str = "0.10", more: str = "") -> Path:
    info, path = f"{name}-{version}.dist-info", directory / f"{name}-{version}-py3-none-any.whl"
    metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{more}"
    whole = {**files, f"{info}/METADATA": metadata.encode()}
    whole[f"{info}/WHEEL"] = b"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
    whole[f"{info}/RECORD"] = "".join(f"{e},,\n" for e in (*whole, f"{info}/RECORD")).encode()
    with zipfile.ZipFile(path, "w") as made:
        for each, content in whole.items():
            member = zipfile.ZipInfo(each)
            member.external_attr = 0o100755 << 16
            made.writestr(member, content)
    return path


@dataclass
class BuildBed:
    base: Path
    machine: Scratch
    index: str
    news: list[object] = field(default_factory=list)

    @property
    def shop(self) -> Path:
        return self.base / "shop"

    def publish(self, version: str) -> None:
        """Put that version of each package on the index."""
        for (name, its_version), more in _PACKAGES.items():
            if its_version != version:
                continue
            home = self.base / "index" / name
            home.mkdir(parents=True, exist_ok=True)
            wheel = write_wheel(home, name, {f"{name}.py": b""}, version, more)
            digest = hashlib.sha256(wheel.read_bytes()).hexdigest()
            with (home / "index.html").open("a") as page:
                page.write(f'<a href="{wheel.name}#sha256={digest}">{wheel.name}</a>\n')

    def publish_files(self, name: str, tags: Sequence[str], backend: str = "raise SystemExit(1)") -> None:
        """Put version 1.0 on the index: a wheel for each tag, and a source with this build backend."""
        home, source = self.base / "index" / name, self.base / f"{name}-1.0"
        home.mkdir()
        source.mkdir()
        wheel = write_wheel(source, name, {f"{name}.py": b""}, "1.0")
        for tag in tags:
            shutil.copy(wheel, home / f"{name}-1.0-{tag}-{tag}-manylinux2014_{platform.machine()}.whl")
        (source / "PKG-INFO").write_text(f"Metadata-Version: 2.2\nName: {name}\nVersion: 1.0\n")
        (source / "pyproject.toml").write_text(BUILD_SYSTEM)
        (source / "backend.py").write_text(backend)
        shutil.make_archive(str(home / source.name), "gztar", self.base, source.name)

    def switch_to(self, release: str) -> None:
        (self.machine.root / "current").unlink(missing_ok=True)
        (self.machine.root / "current").symlink_to(self.machine.root / "releases" / release)

    def commit(self, files: Mapping[str, str]) -> None:
        commit(self.shop, {name: text.replace("INDEX", self.index) for name, text in files.items()})

    def run_tool(self, command: str) -> int:
        """Run a package tool as the founder, commit what it has written, and return its status."""
        tool, *words = command.split()
        if tool != "uv":
            words = [
                "tool",
                "run",
                "--from",
                tool,
                "-c",
                str(self.base / f"{tool}.txt"),
                tool,
                *words,
            ]
        mine = {"HOME": f"{self.base}/founder", "UV_PYTHON": "/usr/bin/python3"}
        status = subprocess.run(
            [find_uv_bin(), *words], cwd=self.shop, env=self.machine.environment | mine, check=False
        ).returncode
        self.commit({".gitignore": ".venv\n.pdm-python\n"})
        return status

    async def build(self, settings: str = "", directory: str = ".") -> str:
        """Build the newest commit, and return the release's name.  Raises what a deploy would."""
        if "python_mirror" not in settings:
            settings += f'\npython_mirror = "{self.index}/no-pythons"'
        config = parse_config(WITHOUT_ENTRY.replace('migrate = "migrate"', settings), name="it")
        packed = pack_release(self.shop / directory, "HEAD", config.app)
        machines = DeployMachines(config, {"ams": SshLink(config, self.machine)}, self.news.append)
        async with machines.hold_lock():
            builder = choose_builder(machines, packed.release, packed.archive)
            if problem := (await builder.build(["ams"])).get("ams"):
                failure = next_step.DeployFailure(kind=next_step.DeployStepKind.BUILD, machine="ams", problem=problem)
                error = FailureReport(
                    machines, packed.release, failure, next_step.DeployProgress(), builder
                ).build_error()
                assert isinstance(error, BuildFailed)
                raise error
        return packed.release

    def run_in(self, release: str, command: str) -> str:
        words = [self.machine.home / "etc/run", self.machine.root / "releases" / release, command]
        return subprocess.check_output([*AS_USER.split(), *words], text=True).strip()

    def list_installed(self, release: str) -> set[str]:
        return set(self.run_in(release, f'python -I -c "{_LIST}"').split())


@contextmanager
def open_bed() -> Iterator[BuildBed]:
    with tempfile.TemporaryDirectory(prefix="fm-build-", dir="/var/tmp") as name:
        base = Path(name)
        base.chmod(0o755)
        handler = partial(QuietHandler, directory=f"{name}/index")
        with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
            bed = BuildBed(base, Scratch(base / "ams"), f"http://127.0.0.1:{server.server_port}")
            _set_up(bed)
            thread = threading.Thread(target=server.serve_forever, args=(0.05,))
            thread.start()
            try:
                yield bed
            finally:
                server.shutdown()
                thread.join()


def _set_up(bed: BuildBed) -> None:
    base, machine = bed.base, bed.machine
    tools = fetch_tool_wheels()
    for tool in TOOLS:
        (base / f"{tool}.txt").write_text("\n".join(list_pins(tool)))
    (base / "uv").mkdir()
    (base / "uv/uv.toml").write_text(f'index-url = "{bed.index}"\nfind-links = ["{tools}"]\n')
    (base / "pip.conf").write_text(f"[global]\nno-index = true\nfind-links = {tools}\n")
    machine.environment |= {"XDG_CONFIG_DIRS": str(base), "PIP_CONFIG_FILE": f"{base}/pip.conf"}
    machine.environment |= {"HOME": f"{base}/home", "LANG": "C.UTF-8", "PDM_CHECK_UPDATE": "false"}
    machine.program("bin/systemd-run", SYSTEMD_RUN)
    machine.program("bin/systemctl", "#!/bin/sh\necho inactive")
    # No test may install Debian's packages on this computer.
    machine.program("bin/dpkg-query", "#!/bin/sh\nprintf 'Status: %s ok installed\\n' \"$@\"")
    machine.program("etc/run", RUN_SCRIPT)
    place_uv(machine)
    bed.publish("1.0")


def place_uv(machine: Scratch) -> None:
    """Give the machine uv as an earlier deploy would have.  That saves some seconds."""
    machine.root.mkdir(exist_ok=True)
    shutil.copy(find_uv_bin(), machine.root / "uv")
    digest = hashlib.sha256((machine.root / "uv").read_bytes()).hexdigest()
    (machine.root / "uv.installed").write_text(f"{get_locked_uv().version} {digest}  -\n")


def list_pins(tool: str) -> list[str]:
    """Return the locked versions that this installer has on Debian 12."""
    kind = HostPlatform("12", "x86_64")
    return [f"{e.name}=={e.version}" for e in read_own_lock().installers[tool] if e.is_needed_on(kind, "3.11")]


def fetch_tool_wheels() -> Path:
    """Return a directory with the wheels of uv, Poetry, PDM and Pipenv."""
    wanted = (*map(list_pins, TOOLS), [f"uv=={get_locked_uv().version}"])
    digest = hashlib.sha256(str(wanted).encode()).hexdigest()
    return made_once(CACHE, f"tool-wheels-{digest[:8]}", partial(_download_tools, wanted))


def _download_tools(wanted: tuple[list[str], ...], draft: Path) -> None:
    for each in wanted:
        options = ("-q", "--only-binary=:all:", "--no-deps", "--python-version=3.11", f"--dest={draft}")
        run(sys.executable, "-m", "pip", "download", *options, *each)
