"""Saves the keys of a store as they are stored, beside the records that went in."""

import json


async def dump_store(store, written, path):
    entries = sorted((await store.read("/")).entries.values(), key=lambda entry: entry.mod_revision)
    stored = [{"key": entry.key, "value": entry.value.decode(), "revision": entry.mod_revision} for entry in entries]
    records = {key: json.loads(record) for key, record in written.items()}
    path.write_text(json.dumps({"stored": stored, "written": records}) + "\n")
