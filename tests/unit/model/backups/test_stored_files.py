"""The packed listing equals a dict, and is small."""

import random
import tracemalloc

from flightmode.model.backups.backup_archive import StoredFile
from flightmode.model.backups.stored_files import ExtendedFiles, PackedFiles

FOLDER = "0000000A000000FF"


def test_it_answers_like_a_dict_in_a_few_bytes_a_segment() -> None:
    dice = random.Random(1)
    names = [f"{FOLDER}{each:08X}" for each in range(1024)]
    plain = {name: StoredFile(dice.random(), dice.randbytes(20).hex()) for name in dice.sample(names[:-2], 900)}
    plain |= {"0000000A.history": StoredFile(1.0), names[-2]: StoredFile(2.0), "0" * 24: StoredFile(3.0, "a" * 40)}
    packed = PackedFiles()
    tracemalloc.start()
    packed.add_folder(FOLDER, plain)
    size = sum(x.size for x in tracemalloc.take_snapshot().traces if x.size > 100)
    tracemalloc.stop()
    assert size < 40 * len(plain)
    added = dict.fromkeys(names[:50], StoredFile(4.0))
    for ours, theirs in ((packed, plain), (ExtendedFiles(packed, added), plain | added)):
        assert (dict(ours), sorted(ours), len(ours)) == (theirs, sorted(theirs), len(theirs))
        assert [(x in ours, ours.get(x)) for x in names] == [(x in theirs, theirs.get(x)) for x in names]
