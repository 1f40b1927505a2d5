"""The duty `floating` as the steward builds it, with a real program as its hook."""

import time
from pathlib import Path
from typing import Any, cast

from flightmode.config import parse_config
from flightmode.config.derived.derive_entry_site import site_of
from flightmode.model.web.entry import AddressProbe, EntryProbes
from flightmode.parts.entry.hooks.steward import build_entry_duties
from flightmode.parts.entry.state.records import EntryRecords
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.config.parsing_setup import changed


async def test_the_hook_beside_the_secrets_is_called_unless_it_is_for_anycast(
    tmp_path: Path,
) -> None:
    store = MemoryStore(MemoryCluster())
    records, hook = EntryRecords(store, "main"), tmp_path / "floating-hook"
    hook.write_text(f'#!/bin/sh\necho "$@" "$(cat)" >>{tmp_path}/calls\n')
    hook.chmod(0o700)
    (tmp_path / "secrets").mkdir()
    (tmp_path / "secrets" / "floating").write_text("token\n")
    for node in ("fra", "wit"):
        await records.write_node_record(EntryProbes(node, time.time(), (AddressProbe("10.0.0.2", True, 60.0),)))
    for anycast in (True, False):
        floating = {"address": "203.0.113.9", "hook": "own", "anycast": anycast}
        entry: dict[str, object] = {"domains": ["shop.example"], "floating": floating}
        secrets: dict[str, object] = {"directory": str(tmp_path / "secrets")}
        config = parse_config(changed(entry=entry | {"certificate": "own"}, secrets=secrets))
        site = site_of(config)
        assert site is not None
        assert site.probed_addresses[-1] == "203.0.113.9"
        assert "floating" not in [e.name for e in build_entry_duties(config, site, "wit", store)]
        duties = [e for e in build_entry_duties(config, site, "fra", store) if e.name == "floating"]
        assert len(duties) == (0 if anycast else 1)
    await duties[0].work(cast(Any, None))
    assert (tmp_path / "calls").read_text() == "assign 203.0.113.9 fra 10.0.0.2 token\n"
    assert (await records.read()).floating.value.holder == "fra"
