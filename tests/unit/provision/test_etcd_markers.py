"""The guard's markers go only if Flightmode was removed from the machine."""

from dataclasses import replace

from flightmode.provision.desired.desired_state import TOML
from tests.unit.provision.plan_setup import BARE, done, titles, want

REMOVAL = "remove an earlier cluster's etcd markers"


def test_only_an_earlier_cluster_s_markers_are_removed() -> None:
    told = titles("wit", replace(BARE, has_etcd_markers=True))
    assert told.index(REMOVAL) < told.index(f"write {TOML}")
    member = replace(done(want("wit")), has_etcd_markers=True)
    assert titles("wit", member) == []
    held = {path: state for path, state in member.held.items() if path != TOML}
    assert REMOVAL not in titles("wit", replace(member, held=held))
