"""Writes `decisions/`: an archive with one compressed file and the current one.

`decisions.json.xz` has the records that went in.
"""

import json
import lzma
import sys
from pathlib import Path

from samples import list_samples

from flightmode.agent.decision_archive import DecisionArchive
from flightmode.agent.journal_file import JournalRecord
from flightmode.store import codec

into = Path(sys.argv[1])
(into / "decisions").mkdir()
records = list_samples(JournalRecord)[:4]
archive = DecisionArchive(into / "decisions")
for record in records[:-1]:
    archive.offer(record)
archive._compress()
archive.offer(records[-1])
(into / "decisions.json.xz").write_bytes(
    lzma.compress(json.dumps([codec.to_data(record) for record in records]).encode())
)
