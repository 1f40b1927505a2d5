"""Sends one message through Apprise: `python -m flightmode.notify.apprised`."""

import json
import sys


def main() -> int:
    """Send the message.  Returns 0 if it was accepted, 1 if not, and 2 for an unknown address."""
    # Imported here, because it costs 0.1 s and 20 MB.
    import apprise

    told = json.load(sys.stdin)
    sender = apprise.Apprise()
    if not sender.add(told["address"]):
        return 2
    return 0 if sender.notify(title=told["title"], body=told["body"]) else 1


if __name__ == "__main__":
    sys.exit(main())
