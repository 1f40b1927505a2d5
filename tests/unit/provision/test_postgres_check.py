"""Which PostgreSQL packages a node gets, and what stops a run before anything changes."""

from dataclasses import replace

import pytest

from flightmode.backups.pgbackrest.ancestry import dump_ancestry, encrypt_old_passphrase
from flightmode.config import Config
from flightmode.config.backup import BackupStorageKind
from flightmode.errors import HostUnfit
from flightmode.machine.pending_update_queries import count_security_updates
from flightmode.model.backups.stanza import ClusterOrigin
from flightmode.provision.checks.forbidden_config_edits import find_forbidden_edits
from flightmode.provision.checks.postgres_package_check import find_uncertain_packages, list_dropped_extensions
from flightmode.provision.desired.desired_state import TOML, DesiredHost, HostBundle
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts.host_facts import HostFacts
from flightmode.provision.facts_with_parts import parse_facts
from flightmode.provision.packages.install_postgres_packages import (
    RequiredPackages,
    required_packages,
    simulate_install_command,
)
from flightmode.remote.port import RemoteCommandResult
from tests.unit.provision.plan_setup import BARE, BUNDLE, done, want
from tests.unit.provision.postgres_check_setup import Node, config, plan_of

BACKUP = '[backup]\nkind = "s3"\nbucket = "backups"\nendpoint = "s3.example"\n'


def edited(before: Config) -> HostFacts:
    """A serving node whose flightmode.toml is about to change."""
    facts = done(want("ams", before))
    held = {path: each for path, each in facts.held.items() if path != TOML}
    return replace(facts, held=held, extensions=before.postgres.extensions)


def test_both_majors_get_their_extensions_and_the_newer_one_s_pgbackrest() -> None:
    needs = required_packages(config('["vector"]', more=BACKUP), (15, 18))
    servers = ("postgresql-15", "postgresql-15-pgvector", "postgresql-18", "postgresql-18-pgvector")
    assert needs == RequiredPackages((*servers, "pgbackrest"), "2.55.1")
    assert "least=2.55.1" in simulate_install_command(needs)


@pytest.mark.parametrize(
    ("version", "major", "extensions", "is_uncertain"),
    [
        ("12", 15, '["citext"]', False),
        ("13", 17, "[]", False),
        ("12", 15, '["vector"]', True),
        ("12", 18, "[]", True),
        ("13", 15, "[]", True),
    ],
)
def test_only_what_the_distribution_may_lack_is_tried(
    version: str, major: int, extensions: str, is_uncertain: bool
) -> None:
    new, facts = config(extensions, major, BACKUP), replace(BARE, version=version)
    assert (find_uncertain_packages(new, want("ams", new), facts) is not None) is is_uncertain
    assert find_uncertain_packages(new, want("wit", new), facts) is None
    assert not any(name.startswith("postgresql") for name in want("wit", new).packages)


@pytest.mark.parametrize(("has", "will_do"), [("2.45-1", False), ("2.55.1-1.pgdg12+1", True)])
def test_an_installed_pgbackrest_must_accept_the_major(has: str, will_do: bool) -> None:
    new = config(major=18, more=BACKUP)
    facts = replace(done(want("ams", new)), backrest=parse_facts(f"backrest {has}\nend").backrest)
    assert (find_uncertain_packages(new, want("ams", new), facts) is None) is will_do


async def test_the_plan_names_the_repository_and_leaves_its_packages_to_that_step() -> None:
    plan = await plan_of(config('["vector"]', 18), BARE, Node(RemoteCommandResult(0, "PGDG is added\n", "")))
    usual, postgres = (step for step in plan.steps if step.debian)
    assert "postgresql" not in usual.command
    assert postgres.standbys_first
    assert postgres.title == (
        "install postgresql-18 postgresql-18-pgvector, from the PostgreSQL project's apt repository"
    )


async def test_a_missing_package_stops_the_run() -> None:
    node = Node(RemoteCommandResult(1, "", "apt finds no suitable\npostgresql-18"))
    with pytest.raises(HostUnfit, match="ams can't get its packages: apt finds no suitable postg"):
        await plan_of(config(major=18), BARE, node)


async def test_a_library_is_only_tried_once_its_package_is_there() -> None:
    new, node = config('["pg_cron", "pg_stat_statements"]'), Node()
    install, check, *_ = (await plan_of(new, edited(config()), node)).steps
    assert "shared_preload_libraries = 'pg_stat_statements'" in node.confs[0]
    assert install.title == "install postgresql-15-cron"
    assert b"'pg_cron, pg_stat_statements'" in check.stdin


def test_an_extension_is_given_up_with_its_package_or_its_preload() -> None:
    before = ("vector", "postgis", "citext", "pg_stat_statements")
    assert list_dropped_extensions(config('["postgis_raster"]'), before) == {"vector"}
    assert list_dropped_extensions(config('["postgis_raster"]\ntune = false'), before) == {
        "vector",
        "pg_stat_statements",
    }
    own = '[postgres.parameters]\nshared_preload_libraries = "pg_stat_statements"'
    assert list_dropped_extensions(config('["vector", "postgis"]', more=own), before) == set()
    assert "postgis_topology" in list_dropped_extensions(config(), before)


async def test_an_extension_in_use_can_not_be_removed() -> None:
    facts = replace(edited(config('["vector"]')), extensions=parse_facts("extensions vector\nend").extensions)
    with pytest.raises(HostUnfit, match="has the extension vector in the database shop"):
        await plan_of(config(), facts, Node(installed={"postgres": [], "shop": ["vector"]}))
    with pytest.raises(HostUnfit, match="can't tell whether a database still uses vector"):
        await plan_of(config(), facts, Node())
    plan = await plan_of(config(), facts, Node(installed={"postgres": [], "shop": ["citext"]}))
    assert [step.title for step in plan.steps if step.debian] == []


async def test_a_package_stays_while_any_of_its_extensions_is_in_use() -> None:
    with pytest.raises(HostUnfit, match="has the extension plperlu in the database shop"):
        await plan_of(config(), edited(config('["plperl"]')), Node(installed={"shop": ["plperlu"]}))


def test_the_passphrase_of_the_backups_is_never_replaced() -> None:
    def want_passphrase(words: bytes) -> DesiredHost:
        files = {**BUNDLE.files, "secrets/backup-passphrase": words}
        return build_desired_host(config(more=BACKUP), "ams", HostBundle(files))

    new, facts = config(more=BACKUP), done(want_passphrase(b"old\n"))
    (problem,) = find_forbidden_edits(new, want_passphrase(b"new\n"), facts)
    assert "has another passphrase for the backups" in problem
    assert not list(find_forbidden_edits(new, want_passphrase(b"old\n"), facts))
    assert not list(find_forbidden_edits(new, want_passphrase(b"new\n"), done(want("ams"))))


def test_a_renewed_passphrase_replaces_only_the_one_that_it_leads_to() -> None:
    birth = ClusterOrigin("main--2", 1.0, sealed_passphrase=encrypt_old_passphrase("old", "new"))
    ancestry = {"secrets/backup-ancestry": dump_ancestry((ClusterOrigin("main"), birth)).encode()}
    backed_up, path = config(more=BACKUP), "secrets/backup-passphrase"
    old, new, other = (
        build_desired_host(backed_up, "ams", HostBundle({**BUNDLE.files, **ancestry, path: words}))
        for words in (b"old\n", b"new\n", b"other\n")
    )
    assert not list(find_forbidden_edits(backed_up, new, done(old)))
    assert list(find_forbidden_edits(backed_up, new, done(other)))
    assert list(find_forbidden_edits(backed_up, old, done(new)))


def test_only_a_newer_major_version_brings_sftp_to_debian_12() -> None:
    for major, is_refused in ((15, True), (16, False)):
        new = config(major=major, more=BACKUP)
        new = new.model_copy(update={"backup": new.backup.model_copy(update={"kind": BackupStorageKind.SFTP})})
        assert any(find_forbidden_edits(new, want("ams", new), BARE)) is is_refused


def test_a_minor_release_from_pgdg_counts_as_a_security_update() -> None:
    line = "Inst {} [18.0-1.pgdg12+1] (18.1-1.pgdg12+1 PostgreSQL repository:bookworm-pgdg [amd64])\n"
    assert count_security_updates(line.format("postgresql-18") + line.format("postgresql-18-cron")) == 1


async def test_a_preload_that_alter_system_would_undo_stops_the_run() -> None:
    facts = replace(edited(config()), has_data=True)
    node = Node(altered="shared_preload_libraries = 'pgaudit'\n")
    with pytest.raises(HostUnfit, match="ams would not preload pg_cron, because ALTER SYSTEM"):
        await plan_of(config('["pgaudit", "pg_cron", "vector"]'), facts, node)
    assert (await plan_of(config('["pgaudit"]'), facts, node)).steps
    assert (await plan_of(config('["pg_cron"]'), facts, Node())).steps
    with pytest.raises(HostUnfit, match="ams can't tell whether ALTER SYSTEM has set"):
        await plan_of(config('["pg_cron"]'), facts, Node(altered=None))
