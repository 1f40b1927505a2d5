"""`python -m flightmode.daemon.proxy_config_reader TOML RUN_DIR`: reads the settings for a proxy's reload.

It writes its version and the pickled settings to standard output.  See `proxy_launch.py`.
"""

import pickle
import sys
from pathlib import Path

from flightmode.config import Config
from flightmode.config.plain_objects import to_plain_config
from flightmode.daemon.proxy_launch import BEGINS
from flightmode.errors import FlightmodeError
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.proxy.fetch_unreadable_referenced_files import use_file_copies
from flightmode.signals import reset_signals
from flightmode.version import build_version


def to_proxy_config(config: Config, run_dir: Path) -> Config:
    """Return the settings as the proxy's process takes them.  Raises FileMissing."""
    return to_plain_config(use_file_copies(config, run_dir))


if __name__ == "__main__":
    reset_signals()
    try:
        settings = to_proxy_config(load_cluster_dir(Path(sys.argv[1])).config, Path(sys.argv[2]))
    except (FlightmodeError, OSError) as failure:
        sys.exit(str(failure))
    sys.stdout.flush()
    sys.stdout.buffer.write(b"%b%b\n%b" % (BEGINS, build_version().encode(), pickle.dumps(settings)))
