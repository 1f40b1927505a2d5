"""`deploy --staging` on machines in memory.  tests/hosts/test_staging_site.py has real ones."""

import json
import re
import shlex
import time
from dataclasses import dataclass, field, replace
from functools import partial
from hashlib import sha256
from pathlib import Path

import pytest

from flightmode.cli.commands import deploy
from flightmode.config import parse_config
from flightmode.errors import (
    AppSecretsWrong,
    MigrationFailed,
    RequestWrong,
    StagingCopyUnusable,
    StagingSiteUnreachable,
    UploadsBucketUnfit,
)
from flightmode.health.finding import Finding, alarm
from flightmode.model.app.app_paths import PRODUCTION, STAGING
from flightmode.model.app.releases import DeployResult
from flightmode.model.backups.staging_copy_record import STAGING_USER, StagingCopyRecord
from flightmode.parts.app.deploy.over_ssh import Deployer
from flightmode.parts.app.deploy.staging import site_files
from flightmode.parts.app.deploy.staging.deploy import StagingDeploy
from flightmode.parts.app.release.archive import PackedRelease
from flightmode.pki.private_files import write_private
from flightmode.remote.port import RemoteCommandResult
from flightmode.store import codec
from tests.unit.commands import flightmode
from tests.unit.config.rules.staging_site_rules_setup import STAGED, TABLE
from tests.unit.parts.app.deploy.two_machines import OK, Host, Site

COPY = StagingCopyRecord(time.time() + 86400, 1.0, 5433, open=True, proxy_port=6433, user=STAGING_USER)
KEY = "KEY=0123456789abcdef\n"


@dataclass
class StagingHost(Host):
    """A machine that also has the site's files, and perhaps a copy."""

    copy: StagingCopyRecord | None = None
    password: str = "first"
    files: dict[str, str] = field(default_factory=dict)
    commands: list[str] = field(default_factory=list)

    async def run(self, command: str, stdin: bytes | None = None, **more: object) -> RemoteCommandResult:
        self.commands.append(command)
        given = (stdin or b"").decode()
        if command.startswith("runuser"):
            return self._read_copy(command)
        if "| sha256sum --check --quiet 2>" in command:
            had = {f"{sha256(t.encode()).hexdigest()}  {path}" for path, t in self.files.items()}
            wanted = shlex.split(command.partition(" | ")[0])[2:]
            return RemoteCommandResult(0, "\n".join({*wanted} - had), "")
        if command == site_files.LIST_OWN_UNITS:
            return RemoteCommandResult(0, " ".join(self.units), "")
        if command.endswith(site_files.RESET):
            self.files, self.current, self.passed, self.migrated, self.record = {}, "", "", "", ""
        if "collect_releases" in command and "systemctl" not in command:
            return RemoteCommandResult(0, "{}", "")
        if command.startswith("cat "):
            return RemoteCommandResult(1, "", "No such file or directory")
        parts = {"login": "psycopg", "provision": site_files.IS_PROVISIONED}
        parts |= {f"entry {json.loads(given)['host']}": ""} if "class StagingProbe" in command else {}
        if broken := [key for key in self.site.broken & parts.keys() if parts[key] in command]:
            return RemoteCommandResult(1, broken[0], "")
        if command.endswith((site_files.RESET, site_files.LOAD)):
            return OK
        return await super().run(command.replace("flightmode-staging-migrate", "flightmode-migrate"))

    def _read_copy(self, command: str) -> RemoteCommandResult:
        if self.copy is None:
            return RemoteCommandResult(1, "", "No such file or directory")
        users = f'"app" "{self.password}"\n"other" "x"\n'
        return RemoteCommandResult(0, codec.dump(self.copy).decode() if ".json" in command else users, "")

    async def put(self, path: str, content: bytes, *, mode: int, owner: str) -> None:
        assert path != STAGING.environment_file or (mode, owner) == (0o600, "root:root")
        self.files[path] = content.decode()

    @property
    def units(self) -> list[str]:
        return sorted(Path(path).name for path in self.files if path.endswith(".service"))


class Bed:
    """The site's machine is fra, and the copy is on ams."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, home: Path, more: str = "") -> None:
        self.site = site = Site(monkeypatch, STAGED + more)
        site.cluster_dir = replace(site.cluster_dir, path=home / "flightmode.toml")
        self.ams, self.fra = StagingHost("ams", site, copy=COPY), StagingHost("fra", site)
        site.hosts = {"ams": self.ams, "fra": self.fra}
        (home / "secrets").mkdir()
        for name, text in (("staging-site", "sesame"), ("app.env", KEY), ("own.env", KEY)):
            write_private(home / "secrets" / name, text)

    async def deploy(self, release: str = "a1") -> DeployResult:
        site = self.site
        site.events.clear()
        deploys = StagingDeploy(site.cluster_dir, site.news.append, site.connect)
        return await deploys.deploy_commit(PackedRelease(release, release, "", b"source"))


@pytest.fixture
def bed(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Bed:
    return Bed(monkeypatch, tmp_path, '[app.static]\n"/static/" = "assets"')


async def test_a_deploy_names_no_place_of_production_and_drains_nothing(bed: Bed) -> None:
    assert (await bed.deploy()).machines == ("fra",)
    assert (bed.site.story, bed.site.cautions) == ("build fra, migrate, a1 fra", "")
    assert all(command.startswith("runuser") for command in bed.ams.commands)
    assert bed.fra.units == [STAGING.web_unit]
    unit = bed.fra.files[f"/etc/systemd/system/{STAGING.web_unit}"]
    for line in (f"User={STAGING.user}", f"Slice={STAGING.slice}", "TemporaryFileSystem=/run:ro"):
        assert all(line in text for text in (unit, *bed.fra.commands) if "NoNewPrivileges" in text)
    scripts_and_unit = re.sub(r"InaccessiblePaths=\S+", "", "\n".join((*bed.fra.commands, unit)))
    places = (PRODUCTION.user, PRODUCTION.directory, PRODUCTION.deploy_dir, PRODUCTION.slice)
    assert [name for name in (*places, "flightmode-worker", "flightmode-build") if name in scripts_and_unit] == []
    assert "app:first" not in scripts_and_unit
    assert "app:first@10.0.0.1:6433/app" in bed.fra.files[STAGING.environment_file]
    assert "KEY" not in bed.fra.files[STAGING.environment_file]


@pytest.mark.slow
async def test_the_same_commit_migrates_again_only_for_a_new_copy(bed: Bed) -> None:
    await bed.deploy()
    assert ((await bed.deploy()).restarted, bed.site.story) == ((), "")
    bed.fra.copy, bed.fra.password = replace(COPY, made_wall_s=2.0), "second"
    await bed.deploy()
    assert bed.site.story == "migrate, a1 fra"
    assert "app:second@10.0.0.2:6433/app" in bed.fra.files[STAGING.environment_file]
    assert "ip daddr 10.0.0.2 tcp dport 6433" in bed.fra.files[f"{STAGING.directory}/copy.nft"]


@pytest.mark.parametrize(
    "copy",
    [None, replace(COPY, open=False), replace(COPY, until_wall_s=1.0), replace(COPY, user="")],
)
async def test_without_a_usable_copy_nothing_is_changed(bed: Bed, copy: StagingCopyRecord | None) -> None:
    bed.ams.copy = copy
    with pytest.raises(StagingCopyUnusable, match="there is no staging copy"):
        await bed.deploy()
    assert (bed.fra.files, bed.site.story) == ({}, "")


async def test_a_copy_that_refuses_the_site_stops_the_deploy_before_its_build(bed: Bed) -> None:
    bed.site.broken = {"login"}
    with pytest.raises(StagingCopyUnusable, match="can't use the copy on ams"):
        await bed.deploy()
    bed.site.broken, bed.ams.password = set(), "SCRAM-SHA-256$4096:x"
    with pytest.raises(StagingCopyUnusable, match="its scrub file has set that password"):
        await bed.deploy()
    assert bed.site.story == ""


async def test_nothing_runs_on_a_machine_without_the_firewall(bed: Bed) -> None:
    bed.site.broken = {"provision"}
    with pytest.raises(RequestWrong, match="fra is not set up"):
        await bed.deploy()


async def test_success_needs_an_answer_through_the_site_s_own_entry(bed: Bed) -> None:
    bed.site.broken = {"entry 10.0.0.1"}
    await bed.deploy()
    assert "the entry on ams does not lead" in bed.site.cautions
    bed.site.broken = {"entry 10.0.0.2"}
    with pytest.raises(StagingSiteUnreachable, match="the entry on fra"):
        await bed.deploy()


async def test_no_hint_sends_the_commit_to_production(bed: Bed) -> None:
    bed.site.broken = {"migrate"}
    with pytest.raises(MigrationFailed) as raised:
        await bed.deploy()
    assert not re.search("flightmode (deploy|run|rollback)(?! --staging)", raised.value.hint_text)


async def test_workers_jobs_and_a_shared_secret_come_only_when_asked(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    more = 'workers = ["mail"]\njobs = ["bills"]\nsecrets_file = "secrets/own.env"\nshared_variables = ["KEY"]'
    bed = Bed(monkeypatch, tmp_path, more)
    await bed.deploy()
    assert bed.fra.units == [
        STAGING.web_unit,
        *map(STAGING.worker_unit_name, ("job.bills", "mail")),
    ]
    assert "KEY" in bed.fra.files[STAGING.environment_file]


@pytest.mark.parametrize(
    ("more", "name"),
    [('[app.environment]\nBUCKET = "uploads"', "BUCKET"), ('secrets_file = "secrets/own.env"', "KEY")],
)
async def test_a_value_of_production_stops_the_deploy_before_any_change(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, more: str, name: str
) -> None:
    bed = Bed(monkeypatch, tmp_path, more)
    with pytest.raises(AppSecretsWrong, match=f'shared_variables = \\[\n +# "{name}",') as refusal:
        await bed.deploy()
    assert "0123456789" not in refusal.value.message
    assert (bed.fra.files, bed.site.story) == ({}, "")


async def test_a_key_that_reaches_production_stops_the_deploy(bed: Bed, monkeypatch: pytest.MonkeyPatch) -> None:
    def check_bucket(*_: object, of_staging: bool) -> list[Finding]:
        return [alarm("it reaches production", "")] if of_staging else []

    monkeypatch.setattr("flightmode.parts.app.deploy.staging.deploy.check_bucket", check_bucket)
    with pytest.raises(UploadsBucketUnfit, match="it reaches production"):
        await bed.deploy()
    assert (bed.fra.files, bed.site.story) == ({}, "")


def test_the_option_never_leads_to_production(
    bed: Bed, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    site, words = bed.site, ("deploy", "--staging", "--during-flight")
    monkeypatch.setattr(deploy, "Deployer", partial(Deployer, connect=site.connect))
    monkeypatch.setattr(deploy, "StagingDeploy", partial(StagingDeploy, connect=site.connect))
    monkeypatch.setattr(deploy, "pack_release", lambda *_: PackedRelease("a1", "a1", "", b""))
    monkeypatch.setattr(deploy, "load_cluster_dir", lambda _: site.cluster_dir)
    result = flightmode(capsys, *words)
    assert "a1 answers at https://staging.example.org/" in result.out
    assert "sesame" not in result.out + result.err
    assert "leave out" in flightmode(capsys, *words, "--", "true", "{host}").err
    site.cluster_dir = replace(site.cluster_dir, config=parse_config(STAGED.replace(TABLE, "")))
    assert "has no staging site" in flightmode(capsys, *words).err
    assert site.story == "build fra, migrate, a1 fra"
