"""The setup that `test_library.py` shares with other tests."""

from pathlib import Path

from bench.harness.postgres_servers import BIN
from chaos.programs import bin_dir

SANITIZERS = ("-fsanitize=address,undefined", "-fno-sanitize-recover=all")


def programs(major: str) -> Path:
    return BIN if major == "15" else bin_dir(f"postgresql-{major}")
