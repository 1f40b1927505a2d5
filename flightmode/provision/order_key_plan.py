"""Keeps an older copy of the cluster's directory from allowing unsigned orders again.  Pure."""

import hashlib
from dataclasses import replace
from typing import Final

from flightmode.model.order_keys import ORDER_KEY, OrderKeys, parse_order_keys
from flightmode.provision.desired import ETC, File, Wanted
from flightmode.provision.facts import Facts

PATH: Final = f"{ETC}/secrets/{ORDER_KEY}"


def has_refusing_file(facts: Facts, keys: OrderKeys) -> bool:
    """Whether the host has these keys, and refuses unsigned orders."""
    held = facts.held.get(PATH)
    return held is not None and held.digest == hashlib.sha256(_render_refusing(keys)).hexdigest()


def keep_refusing_unsigned(wanted: Wanted, facts: Facts) -> Wanted:
    """Return the host's desired state, in which a finished upgrade of its key stays finished."""

    def keep(file: File) -> File:
        keys = parse_order_keys(file.content.decode())
        is_refusing = has_refusing_file(facts, keys)
        return replace(file, content=_render_refusing(keys)) if is_refusing else file

    return replace(wanted, files=tuple(keep(x) if x.path == PATH else x for x in wanted.files))


def _render_refusing(keys: OrderKeys) -> bytes:
    return replace(keys, accepts_unsigned=False).render_file().encode()
