"""`flightmode url`, `psql`, `passwords change`, and creating databases, on a fake cluster."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict

from flightmode.config.schema import Database
from flightmode.errors import DatabaseNotMade, ExtensionMissing, PasswordNotChanged, RequestWrong
from flightmode.model.app.database_url import database_url
from flightmode.operations import database_url_and_shell as ways_in
from flightmode.operations.credentials.rotate_app_password import PasswordChange, check_changeable
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, News, ignore_progress
from flightmode.operations.rollout import create_databases
from flightmode.postgres.sql import scram_verifier
from flightmode.provision.desired.desired_state import PROXY
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import load_host_bundle
from tests.unit.commands import flightmode
from tests.unit.operations.databases_setup import Cluster, cluster, here, secret, template
from tests.unit.operations.fake_cluster import Cut

__all__ = ["cluster", "here", "template"]


@pytest.fixture(autouse=True)
def _cheap_verifiers() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scram_verifier, "_ITERATIONS", 1)
        yield


def edited(here: ClusterDir, table: str, **values: object) -> ClusterDir:
    old = getattr(here.config, table)
    new = values if isinstance(old, dict) else old.model_copy(update=values)
    return ClusterDir(here.config.model_copy(update={table: new}), here.path)


@pytest.mark.parametrize("host", ["127.0.0.1", "::1", "/run/a b&c"])
def test_libpq_reads_every_part_of_a_url_as_it_was_given(host: str) -> None:
    odd = "a/b@c:d?e#f%41 ä"
    url = database_url(host=host, port=1, user=odd, password=odd, database=odd)
    parts = {"host": host, "port": "1", "user": odd, "password": odd, "dbname": odd}
    assert conninfo_to_dict(url) == parts


@pytest.mark.slow
def test_url_prints_the_owner_s_url_and_nothing_else(
    here: ClusterDir, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def nobody_answers(_: ClusterDir) -> bool:
        return False

    monkeypatch.setattr("flightmode.cli.commands.url_and_psql.is_directory_current", nobody_answers)
    ran = flightmode(capsys, "url", "web", "--database", "a b", "--config", here.path)
    assert "No database node could confirm" in ran.err
    assert ran.out == f"postgresql://reports:{secret(here, 'owner-reports')}@127.0.0.1:6432/a%20b\n"
    with pytest.raises(RequestWrong, match="choose from: shop, a b"):
        ways_in.default_database(here.config)
    assert ways_in.default_database(edited(here, "databases", one=Database()).config) == "one"
    for machine, name, words in (("ams", "shop", "no proxy"), ("web", "shp", "no database")):
        with pytest.raises(RequestWrong, match=words):
            ways_in.database_url(here, machine, name, socket=False)
    with pytest.raises(RequestWrong, match="socket_dir"):
        ways_in.database_url(here, None, "shop", socket=True)
    with_socket = edited(here, "proxy", socket_dir=Path("/run/p"))
    assert ways_in.database_url(with_socket, None, "shop", socket=True).endswith("=/run/p&port=6432")


def test_psql_runs_on_the_primary_as_the_owner_and_passes_its_status_on(
    here: ClusterDir,
    cluster: Cluster,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    opened = []

    async def open_shell(_: ClusterDir, *how: object) -> int:
        opened.append(how)
        return 3

    monkeypatch.setattr(ways_in, "open_psql_shell", open_shell)
    cluster.writes, cluster.alive = "fra", {"fra", "wit"}
    assert flightmode(capsys, "psql", "--config", here.path, "a b", "--", "-c", "x").status == 3
    flightmode(capsys, "psql", "--config", here.path, "--superuser", "--", "-l")
    assert opened == [
        ("fra", "a b", "reports", ["-c", "x"]),
        ("fra", "postgres", "postgres", ["-l"]),
    ]


@pytest.mark.slow
async def test_a_failover_in_the_middle_moves_the_creation_to_the_new_primary(
    here: ClusterDir, cluster: Cluster
) -> None:
    here = edited(here, "databases", a=Database(), b=Database())
    (plan,) = await create_databases.plan_databases(here, ignore_progress)
    assert (len(plan.steps), cluster.told) == (2, [])
    cluster.when = lambda event: setattr(cluster, "writes", "fra" if '"b"' in event else "ams")
    work = create_databases.DatabaseCreator(here, 1.0, ignore_progress)
    await work.create_before_rollout()
    assert [each[:3] + each[-2] for each in cluster.told] == ["amsa", "amsb", "frab"]
    assert await work.create_after_rollout() == 0
    assert await create_databases.plan_databases(here, ignore_progress) == []


@pytest.mark.slow
async def test_a_sick_cluster_gets_its_databases_afterwards_and_they_are_read_back(
    here: ClusterDir, cluster: Cluster
) -> None:
    work = create_databases.DatabaseCreator(edited(here, "databases", a=Database()), 1.0, ignore_progress)
    cluster.writes, cluster.keeps = None, False
    await work.create_before_rollout()
    assert cluster.told == []
    cluster.writes = "ams"
    with pytest.raises(DatabaseNotMade, match="did not keep"):
        await work.create_after_rollout()
    cluster.keeps = True
    assert await work.create_after_rollout() == 1


@pytest.mark.slow
async def test_a_missing_extension_stops_everything_but_a_node_s_replacement(
    here: ClusterDir, cluster: Cluster
) -> None:
    told: list[News] = []
    here = edited(here, "databases", a=Database(extensions=("vector",)))
    work = create_databases.DatabaseCreator(here, 1.0, told.append)
    with pytest.raises(ExtensionMissing, match="missing on ams and fra"):
        await work.create_before_rollout()
    assert await work.create_after_rollout(replaces_node=True) == 0
    assert ([type(each) for each in told], cluster.told) == ([Caution], [])


@pytest.mark.slow
async def test_an_extension_whose_package_is_about_to_come_waits_for_it(here: ClusterDir, cluster: Cluster) -> None:
    here = edited(here, "databases", a=Database(extensions=("vector",)))
    here = edited(here, "postgres", extensions=("vector",))
    (plan,) = await create_databases.plan_databases(here, ignore_progress)
    assert plan.step_titles[-1] == "create the extension vector in a"
    work = create_databases.DatabaseCreator(here, 1.0, ignore_progress)
    await work.create_before_rollout()
    assert cluster.told == []
    with pytest.raises(ExtensionMissing):
        await work.create_after_rollout()


async def test_the_role_changes_only_while_the_proxies_know_both_passwords(here: ClusterDir, cluster: Cluster) -> None:
    old, change = secret(here), PasswordChange(here, cluster, "app", 1.0, ignore_progress)
    with pytest.raises(RequestWrong, match="no new password yet"):
        await change.finish()
    cluster.knows_also = False
    with pytest.raises(PasswordNotChanged, match="web has refused the new password"):
        await change.begin()
    with pytest.raises(RequestWrong, match="no new password yet"):
        await change.finish()
    assert (secret(here), cluster.told) == (old, ["rollout 1"])

    cluster.knows_also = True
    cluster.cut_at("rollout 3")
    with pytest.raises(Cut):
        await change.begin()
    new = secret(here)
    await change.begin()
    assert cluster.told[-2:] == ["rollout 4", 'ams: ALTER ROLE "app"']
    assert scram_verifier.matches_password(cluster.verifier, new)
    assert cluster.app_has == new
    reports = f'"reports" "{secret(here, "owner-reports")}"\n'
    assert cluster.users == f'"app" "{new}" also "{old}"\n{reports}'
    node = build_desired_host(here.config, "fra", load_host_bundle(here.config, here.path, "fra"))
    files = {Path(each.path).name: each for each in node.files}
    assert files["app"].content == f"{new}\n".encode()
    assert "owner-reports" in files
    assert not {"app.both", "owner-reports"} & {
        Path(path).name for path in load_host_bundle(here.config, here.path, "wit").files
    }

    await change.finish()
    assert cluster.users == f'"app" "{new}"\n{reports}'
    web = build_desired_host(here.config, "web", load_host_bundle(here.config, here.path, "web"))
    assert [each.restarts for each in web.files if each.path.endswith(".both")] == [(PROXY,)]


async def test_a_change_that_some_client_would_notice_is_refused(here: ClusterDir, cluster: Cluster) -> None:
    for there, role, words in (
        (here, "postgres", "choose from: app, reports"),
        (edited(here, "proxy", users_file=Path("/u")), "app", "users_file"),
        (edited(here, "postgres", hba=("a rule",)), "app", "no proxy"),
    ):
        with pytest.raises(RequestWrong, match=words):
            check_changeable(there.config, role, direct_clients_may_fail=False)
    cluster.verifier = scram_verifier.make_verifier("set by hand")
    with pytest.raises(PasswordNotChanged, check=lambda error: error.changed_nothing):
        await PasswordChange(here, cluster, "app", 1.0, ignore_progress).begin()
    assert cluster.told == []
