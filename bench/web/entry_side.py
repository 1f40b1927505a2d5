"""Runs two entries for `entry.py`, with the code of the checkout that is the working directory.

It prints one line of JSON, and runs until its standard input ends.  It must also work with the released commits.
"""

import json
import subprocess
import sys
from dataclasses import fields
from pathlib import Path

from chaos.entries import Entry, loopback_site, real_entries
from flightmode.model.web.entry import EntrySite


def main(room: Path) -> None:
    # A released commit has no scheduler.
    protection = {field.name: True for field in fields(EntrySite) if field.name == "has_scheduler"}
    with real_entries(room, loopback_site(2, **protection)) as entries:
        (room / "site.pem").write_bytes(entries.certificate())
        started = {
            "port": entries.site.port,
            "https_port": entries.site.https_port,
            "addresses": [entry.address for entry in entries],
            "pids": [_list_programs(entry) for entry in entries],
        }
        print(json.dumps(started), flush=True)
        sys.stdin.read()


def _list_programs(entry: Entry) -> dict[str, int]:
    return {name: value.pid for name, value in vars(entry).items() if isinstance(value, subprocess.Popen)}


if __name__ == "__main__":
    main(Path(sys.argv[1]))
