"""The command that runs a module in another Python."""

import sys


def module_argv(module: str) -> list[str]:
    """Build `python -m module`, which imports from no more places than this process does.

    The working directory may be an application's, with a `secrets.py` of its own.
    """
    flags = {
        "-E": sys.flags.ignore_environment,
        "-s": sys.flags.no_user_site,
        "-P": sys.flags.safe_path or "-m" not in sys.orig_argv,
    }
    return [sys.executable, *(flag for flag, is_set in flags.items() if is_set), "-m", module]
