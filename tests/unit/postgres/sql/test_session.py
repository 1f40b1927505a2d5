"""Which settings the user's expressions get."""

from flightmode.postgres.sql.row_transfer_session import EXACT_TEXT, merge_settings

SERVER = [
    *((name, "default", True) for name in EXACT_TEXT),
    ("search_path", '"$user", public', True),
    ("statement_timeout", "0", True),
    ("log_statement", "none", False),
]


def test_the_strongest_setting_wins_and_the_server_gives_the_rest() -> None:
    stored = ["TimeZone=Asia/Tokyo", "shop.rate=a=b", "TimeZone=Europe/Berlin"]
    found = merge_settings(SERVER, stored, "app")
    assert (found["timezone"], found["shop.rate"]) == ("Europe/Berlin", "a=b")
    assert found["datestyle"] == "default"


def test_settings_that_would_stop_the_work_or_change_its_rights_are_not_taken() -> None:
    stored = ["statement_timeout=1", "role=admin", "log_statement=all", "transaction_timeout=1"]
    assert merge_settings(SERVER, stored, "app").keys() == EXACT_TEXT.keys()


def test_the_users_own_schema_is_that_of_the_owner_whoever_has_logged_in() -> None:
    assert merge_settings(SERVER, [], 'a"b')["search_path"] == '"a""b", public'
    path = merge_settings(SERVER, ['search_path="x, $user",$user'], "app")["search_path"]
    assert path == '"x, $user", "app"'
