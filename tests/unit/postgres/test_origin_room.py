"""The room for the proxies' replication origins in PostgreSQL's settings."""

from dataclasses import replace

import pytest

from flightmode.postgres import replication_origin_limit, settings
from flightmode.postgres.settings import ReplicationSettings
from tests.unit.postgres.sample_node import CONFIG

SLOTS, ACTIVE = "max_replication_slots", "max_active_replication_origins"


def rendered(major: int, parameters: tuple[tuple[str, str], ...]) -> str:
    config = replace(CONFIG, pg_major=major, parameters=parameters)
    return settings.render_conf(config, ReplicationSettings(None, ()), 512)


@pytest.mark.parametrize(
    ("major", "asked", "wanted"),
    [
        (15, {}, ("138", None)),
        (17, {SLOTS: "20"}, ("148", None)),
        (17, {SLOTS: "0x10"}, ("144", None)),
        (17, {SLOTS: "many"}, ("many", None)),
        (17, {SLOTS: "-1"}, ("-1", None)),
        (18, {SLOTS: "20"}, ("20", "138")),
        (18, {ACTIVE: "200"}, ("10", "328")),
    ],
)
def test_the_room_comes_on_top_of_the_users_value_and_only_once(
    major: int, asked: dict[str, str], wanted: tuple[str, str | None]
) -> None:
    text = rendered(major, tuple(asked.items()))
    found = dict(settings.parse_conf_settings(text))
    assert (found[SLOTS], found.get(ACTIVE), found["track_commit_timestamp"]) == (*wanted, "on")
    assert rendered(major, settings.parse_user_parameters(text, major)) == text


def test_the_file_of_an_older_release_has_the_users_own_value() -> None:
    assert settings.parse_user_parameters(f"{SLOTS} = '200'\n", 15) == ((SLOTS, "200"),)


def test_alter_system_may_only_raise_the_room() -> None:
    assert replication_origin_limit.find_too_low_override(f"{SLOTS} = '137'\n", {}, 15) == (SLOTS,)
    assert replication_origin_limit.find_too_low_override(f"{SLOTS} = '138'\n", {}, 15) == ()
    assert replication_origin_limit.find_too_low_override(f"{SLOTS} = '5'\n", {}, 18) == ()


def test_a_restored_server_has_room_beyond_its_own_and_todays_value() -> None:
    assert replication_origin_limit.origin_limit_for_restore([f"#{SLOTS} = 90\n"], {}, 15) == {SLOTS: "138"}
    assert replication_origin_limit.origin_limit_for_restore([f"{SLOTS} = '50'\n"], {SLOTS: "20"}, 15) == {SLOTS: "178"}
    assert replication_origin_limit.origin_limit_for_restore([f"{SLOTS} = '10'\n"], {SLOTS: "20"}, 15) == {SLOTS: "148"}
