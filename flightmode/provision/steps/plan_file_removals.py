"""Decides which files a host loses, and who must restart to forget them.  Pure."""

import os.path

from flightmode.model.web.entry_controller_settings import CONTROLLER, DIRECTORY
from flightmode.pki.passwords import API_TOKEN
from flightmode.provision.desired.desired_state import AGENT, ETC, STEWARD, DesiredHost, list_unwanted_files
from flightmode.provision.facts.host_facts import HostFacts

_SECRETS = f"{ETC}/secrets"


def list_removed_files(wanted: DesiredHost, facts: HostFacts) -> list[str]:
    """Return the files that the host has, and must not have."""
    there = dict.fromkeys((*wanted.unwanted, *list_unwanted_files(wanted)))
    return [path for path in there if path in facts.held]


def list_units_using_removed(wanted: DesiredHost, facts: HostFacts) -> set[str]:
    """Return the units that would go on using an optional file after its removal."""
    gone = [path for path in list_unwanted_files(wanted) if path in facts.held]
    readers = {DIRECTORY: CONTROLLER, _SECRETS: STEWARD}
    names = {readers[each] for each in map(os.path.dirname, gone) if each in readers}
    return names | {AGENT} if f"{_SECRETS}/{API_TOKEN}" in gone else names
