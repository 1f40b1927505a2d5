"""`flightmode upgrade` succeeds only if it saw every process run the new release."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from flightmode.errors import StepFailed
from flightmode.operations import upgrade_release_or_os as upgrade
from flightmode.operations.checks import verify_running_releases
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.operations.local.progress_events import Caution, Report, ignore_progress
from flightmode.operations.rollout.rolling_update import RollingUpdate
from flightmode.pki import CertificateAuthority, app_certificates, check_certificate
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.plan import HostPlan
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.remote.port import RemoteCommandResult

NODE = ("agent", "API", "steward")
PROCESSES = {"ams": (*NODE, "fence"), "fra": (*NODE, "fence"), "wit": NODE, "web": ("proxy",)}


@dataclass
class Host:
    """A host that lists its processes."""

    runs: dict[str, str]
    """The release of each process."""
    installed: str = "new"
    reaches_store: bool = True

    async def run(self, command: str, *, stdin: bytes | None = None, within_s: float = 0) -> RemoteCommandResult:
        if "flightmode-wal list" in command and not self.reaches_store:
            return RemoteCommandResult(1, "", "no answer within 5s")
        lines = [f"installed /opt/flightmode/{self.installed}"]
        for name, release in self.runs.items():
            unit, words = ("agent", "-m flightmode.daemon.api") if name == "API" else (name, "")
            argv = f"/opt/flightmode/{release}/bin/python3 {words}"
            lines.append(f"process flightmode-{unit}.service 1 {argv}")
        return RemoteCommandResult(0, "\n".join([*lines, "end"]), "")


@dataclass
class Cluster:
    """Hosts on which the rolling part of an upgrade succeeds, and changes nothing."""

    cluster_dir: ClusterDir
    hosts: dict[str, Host]
    days_when_rolling: list[int] = field(default_factory=list)

    @asynccontextmanager
    async def connect_to_hosts(
        self, here: ClusterDir, hosts: Sequence[DesiredHost]
    ) -> AsyncIterator[Mapping[str, Host]]:
        yield {each.name: self.hosts[each.name] for each in hosts}

    async def nobody_has_moved(self, here: ClusterDir) -> None:
        """Each node still has its address."""

    async def roll(self, *, primary_last: bool) -> int:
        self.days_when_rolling.append(
            round(check_certificate(self.cluster_dir.home / "nodes/wit/tls", "node").days_left)
        )
        return 0

    async def upgrade(self, report: Report = ignore_progress) -> int:
        async def no_plans(*_: object) -> list[HostPlan]:
            return []

        rolling = RollingUpdate(self.cluster_dir, no_plans, NOTHING_NEW, wait_s=1, report=ignore_progress)
        return await upgrade.upgrade_and_verify(self.cluster_dir, rolling, "new", wait_s=1, report=report)


@pytest.fixture
def cluster(toml: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    toml.write_text(f'{toml.read_text()}\n[provision.apps.web]\nhost = "127.0.0.9"\n')
    app_certificates.renew_app_certificate(toml.parent, "web")
    hosts = {name: Host(dict.fromkeys(names, "new")) for name, names in PROCESSES.items()}
    made = Cluster(load_cluster_dir(toml), hosts)
    monkeypatch.setattr(upgrade, "connect_to_hosts", made.connect_to_hosts)
    monkeypatch.setattr(verify_running_releases, "connect_to_hosts", made.connect_to_hosts)
    monkeypatch.setattr(upgrade, "check_no_node_moved", made.nobody_has_moved)
    monkeypatch.setattr(RollingUpdate, "update_all", made.roll)
    return made


@pytest.mark.slow_but_first
@pytest.mark.parametrize("name", PROCESSES)
async def test_it_fails_and_names_each_process_of_a_host_that_stayed_behind(cluster: Cluster, name: str) -> None:
    cluster.hosts[name] = Host(dict.fromkeys(PROCESSES[name], "old"), installed="old")
    with pytest.raises(StepFailed, match="not every process was seen to run new") as failed:
        await cluster.upgrade()
    assert [line.strip() for line in failed.value.message.splitlines()[1:]] == [
        f"{name}: its {process} runs old, not new" for process in PROCESSES[name]
    ]


@pytest.mark.slow
async def test_a_closed_port_of_the_witness_s_store_is_only_a_warning(cluster: Cluster) -> None:
    cluster.hosts["fra"].reaches_store, told = False, list[object]()
    assert await cluster.upgrade(told.append) == 0
    (caution,) = (str(each) for each in told if isinstance(each, Caution) and "WAL" in str(each))
    assert "copy its WAL to wit (no answer within 5s)" in caution
    assert "Open port 8010/tcp" in caution


@pytest.mark.slow
async def test_long_certificates_come_with_the_one_round_of_restarts(cluster: Cluster) -> None:
    home = cluster.cluster_dir.home
    CertificateAuthority.load(home / "ca").issue_node("wit", (), days=825).save(home / "nodes/wit/tls", "node")
    await cluster.upgrade()
    assert cluster.days_when_rolling == [3653]
