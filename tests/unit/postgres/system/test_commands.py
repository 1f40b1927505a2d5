"""Tests the command lines of PostgreSQL's programs."""

from dataclasses import replace
from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict

from flightmode.postgres.settings import member_slot_name
from flightmode.postgres.system import build_program_argv
from tests.unit.postgres.sample_node import CONFIG

ALL = (
    build_program_argv.postgres_argv(CONFIG),
    build_program_argv.initdb_argv(CONFIG, Path("/new"), Path("/run/fm/initdb.password")),
    build_program_argv.controldata_argv(CONFIG),
    build_program_argv.show_setting_argv(CONFIG, "port"),
    build_program_argv.slot_argv(CONFIG, "fra", "create-slot"),
    build_program_argv.slot_argv(CONFIG, "fra", "drop-slot"),
    build_program_argv.basebackup_argv(CONFIG, "fra", Path("/new"), {}),
    build_program_argv.rewind_argv(CONFIG, "fra"),
)


def test_no_argument_holds_a_password() -> None:
    words = [word for argv in ALL for word in argv]
    assert not [word for word in words if "password=" in word and "--no-password" not in word]


def test_every_program_is_of_the_configured_version() -> None:
    assert {Path(argv[0]).parent for argv in ALL} == {CONFIG.bin_dir}


def test_a_new_cluster_has_checksums_and_asks_everybody_who_he_is() -> None:
    words = build_program_argv.initdb_argv(CONFIG, Path("/new"), Path("/pw"))
    assert {"--data-checksums", "--auth-local=peer", "--auth-host=scram-sha-256"} <= set(words)


@pytest.mark.parametrize(
    "words",
    [
        build_program_argv.basebackup_argv(CONFIG, "fra", Path("/new"), {}),
        build_program_argv.slot_argv(CONFIG, "fra", "create-slot"),
    ],
)
def test_no_commit_is_acknowledged_by_a_copy(words: tuple[str, ...]) -> None:
    where = next(word.partition("=")[2] for word in words if word.startswith("--dbname="))
    assert conninfo_to_dict(where)["application_name"] != member_slot_name(CONFIG.name)


def test_a_copy_is_held_by_our_slot_and_comes_with_its_wal() -> None:
    words = build_program_argv.basebackup_argv(CONFIG, "fra", Path("/new"), {"/fast=1": "/b"})
    assert {"--slot=flightmode_ams", "--wal-method=stream"} <= set(words)
    assert r"--tablespace-mapping=/fast\=1=/b" in words


def test_a_copy_leaves_the_primary_time_for_its_clients() -> None:
    words = build_program_argv.basebackup_argv(replace(CONFIG, copy_mb_per_s=7), "fra", Path("/new"), {})
    assert "--max-rate=7M" in words


def test_a_rewind_enters_as_the_role_that_may_only_read() -> None:
    words = " ".join(build_program_argv.rewind_argv(CONFIG, "fra"))
    assert "user=flightmode_rewind" in words
    assert "dbname=postgres" in words
