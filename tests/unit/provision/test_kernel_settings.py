"""Tests the memory check that runs before the kernel's overcommit setting is applied."""

import shlex
import subprocess
from pathlib import Path

from flightmode.provision.desired import MEMORY_FITS


def test_memory_of_huge_pages_is_none_that_could_be_promised(tmp_path: Path) -> None:
    words = shlex.split(MEMORY_FITS)
    judge = words[words.index("awk") + 1]
    for huge_kb, fits in ((0, 0), (4_000_000, 1)):
        (tmp_path / "meminfo").write_text(
            "MemTotal:        8000000 kB\nSwapTotal:             0 kB\n"
            f"Committed_AS:    5000000 kB\nHugetlb:         {huge_kb} kB\n"
        )
        argv = ["awk", judge, str(tmp_path / "meminfo")]
        assert subprocess.run(argv, check=False).returncode == fits
