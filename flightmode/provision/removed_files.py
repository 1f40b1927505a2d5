"""Decides which files a host loses, and who must restart to forget them.  Pure."""

import os.path

from flightmode.model.entry_settings import DIRECTORY
from flightmode.parts.entry.provision.units import CONTROLLER
from flightmode.pki.passwords import API_TOKEN
from flightmode.provision.desired import AGENT, ETC, STEWARD, Role, Wanted, outdated
from flightmode.provision.facts import Facts

_SECRETS = f"{ETC}/secrets"


def list_removed_files(wanted: Wanted, facts: Facts, release: str) -> list[str]:
    """Return the files that the host has, and must not have with `release`."""
    there = dict.fromkeys((*wanted.unwanted, *_list_outdated(wanted, facts, release)))
    return [path for path in there if path in facts.held]


def list_former_readers(wanted: Wanted, facts: Facts, release: str) -> set[str]:
    """Return the units that would go on using an optional file after its removal."""
    gone = [path for path in _list_outdated(wanted, facts, release) if path in facts.held]
    readers = {DIRECTORY: CONTROLLER, _SECRETS: STEWARD}
    names = {readers[each] for each in map(os.path.dirname, gone) if each in readers}
    return names | {AGENT} if f"{_SECRETS}/{API_TOKEN}" in gone else names


def _list_outdated(wanted: Wanted, facts: Facts, release: str) -> tuple[str, ...]:
    """A witness that keeps an older release still takes its turn at DNS, and signs links."""
    if wanted.role is Role.WITNESS and facts.predates_access and facts.release == release:
        return ()
    return outdated(wanted)
