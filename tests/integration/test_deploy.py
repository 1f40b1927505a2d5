"""Deploys to two directories, with the real scripts, git, pip and uv, and only local wheels.

Small scripts stand in for systemd.  The story on hosts has the real one.
"""

import asyncio
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path

import pytest
from uv import find_uv_bin

from bench.harness.ports import free_port
from flightmode.config import parse_config
from flightmode.errors import BuildFailed, DeployBusy, MigrationFailed, ReleaseMisconfigured, ReleaseUnhealthy
from flightmode.model.app.app_paths import WEB_UNIT
from flightmode.model.app.releases import DeployResult
from flightmode.model.cluster.signing_keys import OrderKeys
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, News
from flightmode.parts.app.deploy.lagging_machines import catch_up_machines
from flightmode.parts.app.deploy.over_ssh import Deployer
from flightmode.parts.app.machines import deploy_machines
from flightmode.parts.app.machines.provision.units import RUN_SCRIPT
from flightmode.parts.app.release.source.pack import pack_release
from flightmode.remote.port import RemoteHost
from hosts.commands import run
from hosts.image import CACHE, made_once
from tests.hosts.web_lab import OLD_DJANGO
from tests.integration.build_bed import AS_USER, SYSTEMD_RUN, fetch_tool_wheels, place_uv, write_wheel
from tests.unit.parts.app.deploy.two_machines import WITHOUT_ENTRY
from tests.unit.parts.app.machines.scratch import UID, Scratch
from tests.unit.parts.app.project.projects import commit
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(300)]

SYSTEMCTL = f"""#!/bin/sh
pid=$(cat $MACHINE/pid 2>/dev/null)
runs() {{ [ -n "$pid" ] && grep -qs . /proc/$pid/cmdline; }}
case "$*" in
*--value*) echo inactive;;
show*) if runs; then echo ActiveState=active; else echo ActiveState=failed; fi
    printf 'SubState=running\\nNRestarts=0\\nMainPID=%s\\n' $pid;;
restart*|stop*) ! runs || kill $pid
    while runs; do sleep 0.05; done
    [ $1 = restart ] || exit 0
    {AS_USER} $MACHINE/etc/run $MACHINE/app/current 'python web.py' > $MACHINE/journal 2>&1 9>&- &
    echo $! > $MACHINE/pid;;
esac
"""
WEB = """import os, socketserver, hats
class Shop(socketserver.StreamRequestHandler):
    def handle(self):
        while self.rfile.readline().strip(): pass
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\n\\r\\n" + open("page", "rb").read())
socketserver.TCPServer.allow_reuse_address = True
socketserver.TCPServer(("127.0.0.1", int(os.environ["PORT"])), Shop).serve_forever()
"""
DJANGO_WSGI = """import os
from django.core.wsgi import get_wsgi_application
os.environ["DJANGO_SETTINGS_MODULE"] = "shop_settings"
application = get_wsgi_application()
"""
DJANGO_SETTINGS = 'import os\nSECRET_KEY = os.environ["KEY"]\n'
PYPROJECT = '[project]\nname = "shop"\nversion = "1"\ndependencies = ["hats"]\n'
TOML = WITHOUT_ENTRY.replace(
    'migrate = "migrate"',
    "migrate = 'sh migrate.sh'\nbuild = 'echo \"$(cat text) $(id -u)\" > page'",
)


@dataclass
class Bed:
    base: Path
    machines: dict[str, Scratch]
    news: list[News]
    toml: str = TOML

    @property
    def deploys(self) -> Deployer:
        here = ClusterDir(parse_config(self.toml, name="it"), self.base / "flightmode.toml")
        return Deployer(here, self.news.append, connect=self.connect)

    async def connect(self, _: ClusterDir, name: str) -> RemoteHost:
        return self.machines[name]

    async def deploy(self, files: dict[str, str]) -> DeployResult:
        if files:
            commit(self.base / "shop", files)
        return await self.deploys.deploy_commit(
            pack_release(self.base / "shop", "HEAD", self.deploys.cluster_dir.config.app)
        )

    @property
    def pages(self) -> set[str]:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        found = set()
        for each in self.machines.values():
            with opener.open(f"http://127.0.0.1:{each.port}/") as answer:
                found.add(answer.read().decode().strip())
        return found


def machine_in(base: Path, name: str) -> Scratch:
    machine = Scratch(base / name, free_port())
    machine.environment |= {"PORT": str(machine.port), "SHARED": str(base / "shared")}
    machine.environment |= {"XDG_CONFIG_DIRS": str(base), "PIP_CONFIG_FILE": f"{base}/pip.conf"}
    machine.program("bin/systemd-run", SYSTEMD_RUN)
    machine.program("bin/systemctl", SYSTEMCTL)
    machine.program("bin/journalctl", "#!/bin/sh\ncat $MACHINE/journal")
    # These migrations use no database.  test_migration_guard.py has the real guard.
    machine.program("bin/guard", '#!/bin/sh\nshift\nexec "$@"')
    machine.program("etc/run", RUN_SCRIPT)
    (machine.home / "units" / WEB_UNIT).touch()
    return machine


@pytest.fixture
def bed(monkeypatch: pytest.MonkeyPatch) -> Iterator[Bed]:
    monkeypatch.setattr(deploy_machines, "read_order_keys", lambda _: OrderKeys(("order key",)))
    with tempfile.TemporaryDirectory(prefix="fm-deploy-", dir="/var/tmp") as name:
        base = Path(name)
        base.chmod(0o755)
        for each in ("wheels", "uv", "shared"):
            (base / each).mkdir()
        (base / "shared").chmod(0o777)
        write_wheel(base / "wheels", "hats", {"hats.py": b""})
        (base / "pip.conf").write_text(f"[global]\nno-index = true\nfind-links = {fetch_tool_wheels()}\n")
        (base / "uv/uv.toml").write_text(
            f'python-downloads = "never"\nno-index = true\nfind-links = ["{base}/wheels"]\n'
        )
        made = Bed(base, {each: machine_in(base, each) for each in ("ams", "fra")}, [])
        # One installation of uv is enough to show that it works.
        place_uv(made.machines["fra"])
        try:
            yield made
        finally:
            for machine in made.machines.values():
                machine.sh("systemctl stop")


async def test_a_project_is_built_migrated_taken_back_and_rolled_back(bed: Bed) -> None:
    files = {"web.py": WEB, "text": "one", "migrate.sh": "echo >> $SHARED/migrations"}
    first = await bed.deploy(files | {"pyproject.toml": PYPROJECT})
    assert bed.pages == {f"one {UID}"}
    if AS_USER:
        write = f"{AS_USER} touch {bed.machines['ams'].root}/current/.venv/x"
        assert "Permission denied" in bed.machines["ams"].sh(write).err
    with pytest.raises(BuildFailed, match=r"(?s)caps.*No machine was switched"):
        await bed.deploy({"requirements.txt": "caps\n"})
    with pytest.raises(MigrationFailed, match="no such table"):
        await bed.deploy({"requirements.txt": "\ufeffhats\r\n", "migrate.sh": "echo no such table; false"})
    with pytest.raises(ReleaseUnhealthy, match=r"(?s)keeps exiting.*No module named 'caps'"):
        await bed.deploy(files | {"web.py": "import caps"})
    assert bed.pages == {f"one {UID}"}

    settings = {"XDG_CONFIG_DIRS": str(bed.base), "UV_NO_CACHE": "1"}
    lock = [find_uv_bin(), "lock", "--quiet", "--python", "/usr/bin/python3"]
    await asyncio.to_thread(subprocess.run, lock, cwd=bed.base / "shop", env=settings, check=True)
    second = await bed.deploy(files | {"text": "two"})
    assert bed.pages == {f"two {UID}"}
    kept = {each.name for each in (bed.machines["fra"].root / "releases").iterdir()}
    assert kept == {first.release, second.release}

    new = bed.machines["fra"]
    new.sh(f"systemctl stop; cd {new.root}; rm -r archives built current deploys.json releases")
    assert await catch_up_machines(bed.deploys.cluster_dir, report=bed.news.append, connect=bed.connect) == ["fra"]
    assert (await bed.deploys.rollback()).release == first.release
    assert bed.pages == {f"one {UID}"}
    assert (bed.base / "shared/migrations").read_text() == "\n" * 3


def install_django_for_debian() -> Path:
    """Return a directory with Django and gunicorn for Debian's Python, which a release here gets."""
    wanted = (OLD_DJANGO, f"gunicorn=={version('gunicorn')}")
    install = (sys.executable, "-m", "pip", "install", "-q", "--only-binary=:all:", "--python-version=3.11", *wanted)
    return made_once(CACHE, "-".join(wanted), lambda draft: run(*install, f"--target={draft}"))


async def test_debug_stops_a_deploy_only_while_the_running_release_lacks_it(bed: Bed) -> None:
    bed.toml = TOML.replace('command = "serve"', 'command = "gunicorn wsgi:application"')
    for machine in bed.machines.values():
        machine.environment |= {"PYTHONPATH": str(install_django_for_debian()), "KEY": "0123456789abcdef" * 3}
    place_uv(bed.machines["ams"])
    files = {"web.py": WEB, "text": "one", "migrate.sh": "echo >> $SHARED/migrations", "requirements.txt": "hats"}
    await bed.deploy(files | {"wsgi.py": DJANGO_WSGI, "shop_settings.py": DJANGO_SETTINGS})

    with pytest.raises(ReleaseMisconfigured, match="DEBUG is on"):
        await bed.deploy({"text": "two", "shop_settings.py": f"{DJANGO_SETTINGS}DEBUG = True\n"})
    assert (bed.pages, (bed.base / "shared/migrations").read_text()) == ({f"one {UID}"}, "\n")

    packed = pack_release(bed.base / "shop", "HEAD", bed.deploys.cluster_dir.config.app)
    await bed.deploys.deploy_commit(packed, despite_findings=True)
    third = await bed.deploy({"text": "three"})
    assert (bed.pages, "DEBUG is on" in " ".join(third.warnings)) == ({f"three {UID}"}, True)


@pytest.mark.timeout(600)
async def test_static_files_outlast_deploys_a_new_machine_and_a_rollback(bed: Bed) -> None:
    def read_served() -> list[dict[str, str]]:
        folders = (each.root / "static/served/s" for each in bed.machines.values())
        return [{path.name: path.read_text() for path in each.iterdir()} for each in folders]

    def describe(name: str) -> dict[str, str]:
        return {"text": name, "web.py": WEB, f"files/{name}": "", "files/same": name}

    async def provision() -> list[str]:
        return await catch_up_machines(bed.deploys.cluster_dir, report=bed.news.append, connect=bed.connect)

    for each in bed.machines.values():
        place_uv(each)
    await bed.deploy(describe("a") | {"requirements.txt": "hats", "migrate.sh": ""})
    bed.toml += 'static."/s/" = "files"\n'
    assert (await provision(), read_served()) == ([], [{"a": "", "same": "a"}] * 2)
    (bed.base / "shop/files/a").unlink()
    await bed.deploy(describe("b"))
    (bed.base / "shop/files/b").unlink()
    with pytest.raises(ReleaseUnhealthy):
        await bed.deploy(describe("c") | {"web.py": "import caps"})
    of_all = dict.fromkeys("abc", "")
    assert read_served() == [of_all | {"same": "b"}] * 2

    new = bed.machines["fra"]
    new.sh(f"systemctl stop; cd {new.root}; rm -r archives built current *.json releases static")
    assert (await provision(), read_served()) == (["fra"], [of_all | {"same": "b"}] * 2)
    await bed.deploys.rollback()
    assert read_served() == [of_all | {"same": "a"}] * 2
    bed.toml = bed.toml.replace('"files"', '"other"')
    with pytest.raises(BuildFailed, match=r'(?s)folder "other".*No machine was switched'):
        await bed.deploy(describe("d"))


async def test_a_migration_runs_on_alone_and_once_when_its_deploy_is_gone(bed: Bed) -> None:
    shared = bed.base / "shared"
    place_uv(bed.machines["ams"])
    slow = "echo >> $SHARED/migrations; while [ -d $SHARED -a ! -e $SHARED/go ]; do sleep 0.1; done"
    files = {"web.py": WEB, "text": "one", "requirements.txt": "hats", "migrate.sh": slow}
    first = asyncio.create_task(bed.deploy(files))
    await until((shared / "migrations").exists, "the migration runs")
    with pytest.raises(DeployBusy):
        await bed.deploy({})
    first.cancel()
    await asyncio.wait([first])
    again = asyncio.create_task(bed.deploy({}))
    waits = Caution("ams: waiting for a step of an interrupted deploy.")
    await until(lambda: waits in bed.news, "the second deploy waits")
    (shared / "go").touch()
    assert not (await again).has_migrated
    assert (shared / "migrations").read_text() == "\n"
    assert bed.pages == {f"one {UID}"}
