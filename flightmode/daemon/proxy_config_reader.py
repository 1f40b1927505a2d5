"""`python -m flightmode.daemon.proxy_config_reader TOML RUN_DIR`: reads the settings for a proxy's reload.

It writes them to standard output, pickled.  See `proxy_launch.py`.
"""

import pickle
import sys
from pathlib import Path

from flightmode.config import Config
from flightmode.config.plain_objects import to_plain_config
from flightmode.errors import FlightmodeError
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.proxy.fetch_unreadable_referenced_files import use_file_copies
from flightmode.signals import reset_signals


def to_proxy_config(config: Config, run_dir: Path) -> Config:
    """Return the settings as the proxy's process takes them.  Raises FileMissing."""
    return to_plain_config(use_file_copies(config, run_dir))


if __name__ == "__main__":
    reset_signals()
    try:
        pickle.dump(to_proxy_config(load_cluster_dir(Path(sys.argv[1])).config, Path(sys.argv[2])), sys.stdout.buffer)
    except (FlightmodeError, OSError) as failure:
        sys.exit(str(failure))
