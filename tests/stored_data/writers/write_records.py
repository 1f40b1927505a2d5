"""Writes `records.json.xz`: samples of each type that the commit stores in etcd or in a file, by its own codec."""

import json
import lzma
import sys
import tomllib
from pathlib import Path

from samples import import_type, list_samples

from flightmode.store import codec

into = Path(sys.argv[1])
names = {}
for commit, changed in tomllib.loads(Path(__file__).with_name("record_types.toml").read_text()).items():
    names |= changed
    if commit == into.name:
        break
records = {
    role: [codec.dump(value).decode() for value in list_samples(import_type(name))] for role, name in names.items()
}
(into / "records.json.xz").write_bytes(lzma.compress(json.dumps(records, indent=0).encode()))
