"""Keeps an older copy of the cluster's directory from allowing unsigned orders again.  Pure."""

import hashlib
from dataclasses import replace
from typing import Final

from flightmode.model.cluster.signing_keys import ORDER_KEY, OrderKeys, parse_order_keys
from flightmode.provision.desired.desired_state import ETC, DesiredFile, DesiredHost
from flightmode.provision.facts.host_facts import HostFacts

PATH: Final = f"{ETC}/secrets/{ORDER_KEY}"


def refuses_unsigned_orders(facts: HostFacts, keys: OrderKeys) -> bool:
    """Whether the host has these keys, and refuses unsigned orders."""
    held = facts.held.get(PATH)
    return held is not None and held.digest == hashlib.sha256(_render_strict_key_file(keys)).hexdigest()


def keep_refusing_unsigned(wanted: DesiredHost, facts: HostFacts) -> DesiredHost:
    """Return the host's desired state, in which a finished upgrade of its key stays finished."""

    def keep(file: DesiredFile) -> DesiredFile:
        keys = parse_order_keys(file.content.decode())
        is_refusing = refuses_unsigned_orders(facts, keys)
        return replace(file, content=_render_strict_key_file(keys)) if is_refusing else file

    return replace(wanted, files=tuple(keep(x) if x.path == PATH else x for x in wanted.files))


def _render_strict_key_file(keys: OrderKeys) -> bytes:
    return replace(keys, accepts_unsigned=False).render_file().encode()
