"""`flightmode passwords renew`: all nodes have the new files before one role changes."""

from pathlib import Path

import pytest

from flightmode.errors import HostUnreachable, RequestWrong
from flightmode.operations.credentials.rotate_internal_passwords import renew_passwords
from flightmode.operations.local.cluster_dir import ClusterDir, load_cluster_dir
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.pki.password_change_log import CHANGES, record_password_change
from flightmode.postgres.system.password_files import OWN
from tests.unit.commands import flightmode
from tests.unit.operations.fake_cluster import World


@pytest.fixture
def made(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Path:
    home = tmp_path / "cluster"
    words = ["--database", "ams=10.0.0.1", "--database", "fra=10.0.0.2"]
    assert flightmode(capsys, "init", home, *words, "--witness", "wit=10.0.0.3").status == 0
    return home


def secrets(home: Path) -> dict[str, str]:
    return {str(path): path.read_text() for path in home.rglob("secrets/*") if path.name != CHANGES}


async def test_each_node_has_them_before_the_primary_goes_by_them(made: Path) -> None:
    before, world = secrets(made), World()
    roles = await renew_passwords(load_cluster_dir(made / "flightmode.toml"), world, wait_s=1.0, report=ignore_progress)
    assert set(roles) == set(OWN)
    names = ("ams", "fra")
    assert sorted(world.told) == [f"{name} has new passwords" for name in names]
    assert world.reloaded == [("fra", 2), ("ams", 2)]
    after = secrets(made)
    changed = {path for path in after if after[path] != before[path]}
    assert {Path(path).name for path in changed} == set(OWN.values())
    assert len(changed) == 3 * len(OWN), "also those that a later provision brings"
    assert len({after[path] for path in changed}) == len(OWN)


@pytest.mark.slow
async def test_while_a_node_is_away_nothing_changes(made: Path) -> None:
    before, here = secrets(made), load_cluster_dir(made / "flightmode.toml")
    with pytest.raises(HostUnreachable):
        await renew_passwords(here, World(away={"fra"}), wait_s=1.0, report=ignore_progress)
    with pytest.raises(RequestWrong, match="not healthy"):
        await renew_passwords(here, World(alive={"ams", "wit"}), wait_s=1.0, report=ignore_progress)
    assert secrets(made) == before


class LockedOut(World):
    """Its standby answers, but does not stream."""

    def _standbys(self, here: ClusterDir) -> list[str]:
        return []


async def test_a_run_that_was_cut_between_the_nodes_can_be_repeated(made: Path) -> None:
    here, world = load_cluster_dir(made / "flightmode.toml"), LockedOut()
    with pytest.raises(RequestWrong, match="fra is not streaming"):
        await renew_passwords(here, world, wait_s=1.0, report=ignore_progress)
    world.last_change["ams"] = record_password_change(made / "secrets", "renewal").decode()
    await renew_passwords(here, world, wait_s=1.0, report=ignore_progress)
    assert world.reloaded == [("fra", 2), ("ams", 2)]
