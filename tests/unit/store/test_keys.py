"""The names of the keys."""

import pytest

from flightmode.store import keys


def test_all_keys_lie_below_the_clusters_prefix_and_differ() -> None:
    found = [
        keys.state("main"),
        keys.config("main"),
        keys.member("main", "ams"),
        keys.request("main", "switchover"),
        keys.request("main", "restart", "ams"),
        keys.request_outcome("main", "switchover"),
        keys.request_outcome("main", "restart", "ams"),
    ]
    assert len(set(found)) == len(found)
    assert all(key.startswith("/flightmode/main/") for key in found)


def test_what_is_read_before_each_decision_does_not_grow_with_the_history() -> None:
    assert not keys.term_history("main", 7).startswith(keys.cluster_prefix("main"))
    assert not keys.term_history("main2", 7).startswith(keys.history_prefix("main"))


def test_a_clusters_prefix_does_not_cover_one_with_a_longer_name() -> None:
    assert not keys.state("main2").startswith(keys.cluster_prefix("main"))


def test_the_history_is_in_the_order_of_terms() -> None:
    terms = [0, 1, 9, 10, 99, 100, 10**9]
    names = [keys.term_history("main", term) for term in terms]
    assert names == sorted(names)


def test_names_are_found_again_in_keys_and_only_there() -> None:
    assert keys.parse_member_node("main", keys.member("main", "ams")) == "ams"
    assert keys.parse_member_node("main", keys.state("main")) is None
    assert keys.parse_member_node("main", keys.members_prefix("main")) is None


@pytest.mark.parametrize("name", ["", "a/b", "..", ".", "A", "-a", "a-", "ä", "a b", "a" * 64, "a\n"])
def test_a_name_that_could_climb_into_another_key_is_refused(name: str) -> None:
    with pytest.raises(ValueError, match="name"):
        keys.member("main", name)
    with pytest.raises(ValueError, match="name"):
        keys.cluster_prefix(name)


@pytest.mark.parametrize("term", [-1, 10**keys.TERM_DIGITS])
def test_a_term_out_of_range_is_refused(term: int) -> None:
    with pytest.raises(ValueError, match="term"):
        keys.term_history("main", term)
