"""The setup that `test_entry_rules.py` shares with other tests."""

from typing import Any

from tests.unit.config.parsing_setup import changed

ADDRESSES = {"ams": ["203.0.113.1", "2001:DB8:0::1"], "fra": ["203.0.113.2"]}
ENTRY: dict[str, Any] = {"domains": ["shop.example.org"], "addresses": ADDRESSES}


def with_entry(apps: dict[str, Any] | None = None, **entry: object) -> str:
    return changed(entry=ENTRY | entry, provision={"apps": apps or {}})
