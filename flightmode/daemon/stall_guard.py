"""`python -m flightmode.daemon.stall_guard`: looks once for stalled workers, and restarts them."""

import os
import sys
import time
from pathlib import Path

from flightmode.model.app.app_paths import PRODUCTION
from flightmode.model.app.app_report import STALL_RUNTIME
from flightmode.parts.app.workers.stall_guard import guard_workers
from flightmode.parts.app.workers.worker_processes import enter_containers_namespace, list_worker_pids
from flightmode.signals import reset_signals

if __name__ == "__main__":
    reset_signals()
    # During `provision`, the cache can be there before the application's variables.
    if cache_url := os.environ.get("CACHE_URL"):
        uptime_s = time.clock_gettime(time.CLOCK_BOOTTIME)
        pids = list_worker_pids()
        enter_containers_namespace(Path(PRODUCTION.containers_dir, "userns"), pids)
        for line in guard_workers(cache_url, pids, Path("/run", STALL_RUNTIME), uptime_s):
            sys.stderr.write(f"{line}\n")
