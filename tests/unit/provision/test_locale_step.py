"""Tests when `provision` generates the usual locale."""

from dataclasses import replace

from tests.unit.provision.plan_setup import BARE, titles


def test_a_new_node_that_has_the_packages_still_gets_the_usual_locale() -> None:
    facts = replace(BARE, packages=frozenset({"postgresql-15"}))
    assert "generate the locale en_US.UTF-8" in titles("ams", facts)
