"""Reads one name's records: `python -m flightmode.daemon.dns_read NAME`.

The steward gives it a pickled provider on standard input.  It prints only why the read failed.
"""

import asyncio
import pickle
import sys

from flightmode.errors import FlightmodeError
from flightmode.parts.entry.dns.port import DnsProvider
from flightmode.signals import reset_signals


def main() -> int:
    """Return 0 if the provider has answered."""
    provider: DnsProvider = pickle.load(sys.stdin.buffer)
    try:
        asyncio.run(provider.read_records(sys.argv[1], "A"))
    except FlightmodeError as failure:
        print(failure.message)
        return 1
    return 0


if __name__ == "__main__":
    reset_signals()
    sys.exit(main())
