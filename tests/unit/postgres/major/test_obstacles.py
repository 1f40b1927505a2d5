"""What prevents a major upgrade has a name, and says what to do."""

from dataclasses import fields, replace
from itertools import combinations

import pytest

from flightmode.postgres.major_upgrade.carry_over_logical_slots import has_table_changes
from flightmode.postgres.major_upgrade.gather_facts import initdb_locale_options
from flightmode.postgres.major_upgrade.obstacles import (
    MajorUpgradeFacts,
    check_new_programs,
    check_upgrade_path,
    list_obstacles,
)
from flightmode.postgres.major_upgrade.per_database_steps import analyze_stages

FINE = MajorUpgradeFacts(18, free_bytes=556 << 20, catalog_bytes=100 << 20)


@pytest.mark.parametrize("name", [each.name for each in fields(MajorUpgradeFacts) if each.default == ()])
def test_each_kind_of_thing_in_the_way_is_an_obstacle(name: str) -> None:
    (found,) = list_obstacles(replace(FINE, **{name: tuple("abcdefg")}))
    assert (found.name, found.problem[-26:]) == (name, ": a, b, c, d, e and 2 more")
    assert "{" not in found.problem + found.remedy


def test_the_disk_needs_room_for_the_catalogs_and_not_for_the_tables() -> None:
    assert list(list_obstacles(FINE)) == []
    assert [x.name for x in list_obstacles(replace(FINE, free_bytes=555 << 20))] == ["disk_space"]


def test_only_a_later_version_that_is_known_is_accepted() -> None:
    pairs = [(old, new) for old in range(14, 20) for new in range(14, 21)]
    accepted = [each for each in pairs if not check_upgrade_path(*each)]
    assert accepted == list(combinations((15, 16, 17, 18, 19), 2))


@pytest.mark.parametrize(
    ("major", "release", "names"),
    [
        (17, (17, 5), ["minor_version"]),
        (17, (17, 6), []),
        (16, (16, 2), []),
        (18, (18, 0), []),
        (18, (15, 9), ["programs"]),
        (18, None, ["programs"]),
    ],
)
def test_the_new_programs_must_be_there_and_sound(
    major: int, release: tuple[int, int] | None, names: list[str]
) -> None:
    assert [each.name for each in check_new_programs(major, "/opt", release)] == names


@pytest.mark.parametrize(
    ("record", "changes"),
    [
        ("INSERT off 2 flags 0x08, blkref #0: rel 1663/5/16384 blk 0", True),
        ("MULTI_INSERT+INIT ntuples: 9, blkref #0: rel 1663/5/20000 blk 0", True),
        ("HOT_UPDATE old_xmax: 7, blkref #0: rel 1663/5/20000 blk 0", True),
        ("DELETE xmax: 7, blkref #0: rel 1663/5/20000 blk 0", True),
        ("TRUNCATE nrelids 1 relids 20000", True),
        ("INSERT off 2 flags 0x00, blkref #0: rel 1663/5/2619 blk 0", False),
        ("PRUNE nredirected 0 ndead 1, blkref #0: rel 1663/5/20000 blk 0", False),
        ("COMMIT 2026-01-01 00:00:00.000000 UTC", False),
    ],
)
def test_a_consumer_only_misses_changes_of_users_tables(record: str, changes: bool) -> None:
    assert has_table_changes(f"rmgr: Heap len (rec/tot): 59/59, desc: {record}\n") is changes


@pytest.mark.parametrize("column", ["daticulocale", "datlocale"])
def test_an_icu_locale_is_kept(column: str) -> None:
    row = {"datcollate": "C", "datctype": "POSIX", "datlocprovider": "i", column: "de"}
    wanted = "--lc-collate=C --lc-ctype=POSIX --locale-provider=icu --icu-locale=de"
    assert initdb_locale_options(row) == wanted.split()


def test_statistics_come_in_stages_where_pg_upgrade_drops_them() -> None:
    assert [len(analyze_stages(major)) for major in (16, 17, 18)] == [3, 3, 1]
