"""Locale warnings stay short for thousands of databases, because they go to etcd each second."""

from flightmode.postgres.health import locales

MANY = [f"shop{number}" for number in range(1000)]


def test_a_locale_that_is_missing_is_told_once_for_all_databases():
    (told,) = locales.describe_missing_locales((name, "tlh_QO", "tlh_QO") for name in MANY)
    assert told == (
        "the databases shop0, shop1, shop2 and 997 more cannot be opened here: this machine has no locale tlh_QO"
    )


def test_another_order_of_text_is_told_once_for_each_version():
    told = locales.describe_changed_collations([("old", "2.31", "2.36"), *((name, "2.28", "2.36") for name in MANY)])
    assert [each.partition(" may")[0] for each in told] == [
        "the database old",
        "the databases shop0, shop1, shop2 and 997 more",
    ]


def test_a_locale_that_is_generated_after_a_miss_is_found(tmp_path, monkeypatch):
    monkeypatch.setattr(locales, "_GENERATED", tmp_path)
    assert locales.describe_missing_locales([("shop", "tlh_QQ", "C")])
    (tmp_path / "tlh_QQ").mkdir()
    (tmp_path / "tlh_QQ/LC_CTYPE").touch()
    assert not locales.describe_missing_locales([("shop", "tlh_QQ", "C")])
