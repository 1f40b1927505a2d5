"""A machine that is production's, or in use, is no spare under any address."""

from dataclasses import replace

import pytest

from flightmode.config import parse_config
from flightmode.parts.drills.disaster.copy_config import render_copy_toml
from flightmode.parts.drills.disaster.spare_checks import (
    SpareFacts,
    find_address_conflicts,
    list_obstacles,
    parse_spare_facts,
)
from tests.unit.provision.disaster.production import NAME, PRODUCTION

KNOWN = "10.0.0.1 ssh-ed25519 AMS\n[10.0.0.2]:2222 ssh-ed25519 FRA\n\n10.0.0.8 ssh-ed25519 OLD\n"
BARE = SpareFacts("one", frozenset({"127.0.0.1", "10.9.0.1"}), frozenset({"NEW"}))


def against(spare: SpareFacts) -> list[str]:
    return list_obstacles(PRODUCTION, KNOWN, {"it": spare}, "laptop")


@pytest.mark.parametrize(
    ("lines", "said"),
    [
        ("address 10.0.0.3", "has the address 10.0.0.3 of production's machine wit"),
        ("address 2001:DB8:0::7", "has the address 2001:db8::7 of production's machine web"),
        (
            "address 10.5.5.5\nresolved web.example 10.5.5.5",
            "has the address 10.5.5.5 of production's machine web",
        ),
        (
            "address 10.6.6.6\nresolved s3.example 10.6.6.6",
            "has the address 10.6.6.6 of the backup storage",
        ),
        ("key AMS", "has the SSH host key of production's machine ams"),
        ("key FRA", "has the SSH host key of production's machine fra"),
        ("trace /etc/flightmode", "has files of Flightmode or of a database: /etc/flightmode"),
        ("server postgres", "runs postgres"),
        (f"trace /etc/flightmode\nmark {NAME}", f"still has the copy {NAME} of another drill"),
    ],
)
def test_one_sign_is_enough_to_refuse_a_machine(lines: str, said: str) -> None:
    spare = parse_spare_facts(f"boot one\n{lines}\nend\n")
    assert spare is not None
    assert against(spare) == [f"it {said}"]


def test_a_bare_machine_is_a_spare_even_if_it_once_was_a_node() -> None:
    assert against(BARE) == []
    assert against(replace(BARE, host_keys=frozenset({"OLD"}))) == []
    assert against(replace(BARE, resolved=(("s3.example", "127.0.0.1"),))) == []


def test_the_machines_must_differ_from_each_other_and_from_the_operators() -> None:
    found = list_obstacles(PRODUCTION, "", {"a": BARE, "b": BARE}, "")
    assert found == ["b is the same machine as a"]
    assert against(replace(BARE, boot_id="laptop")) == ["it is the machine on which you type this"]
    assert against(replace(BARE, boot_id="")) == ["it does not say which machine it is"]


def test_an_answer_that_was_cut_off_is_no_answer() -> None:
    assert parse_spare_facts("boot one\n") is None
    assert parse_spare_facts("") is None


def test_an_address_of_production_is_refused_in_any_spelling() -> None:
    copy = parse_config(render_copy_toml(PRODUCTION, NAME, ["10.9.0.1", "::ffff:10.0.0.2", "203.0.113.7"]))
    assert find_address_conflicts(PRODUCTION, copy) == [
        "::ffff:10.0.0.2 is production's machine fra",
        "203.0.113.7 is production's machine web",
    ]
