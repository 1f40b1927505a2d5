"""A program for hosts: logs in with the password on its input.  Its argument says where, in JSON.

The Python of any release may run it, so it imports nothing of Flightmode.
"""

import json
import sys

ACCEPTED, REFUSED = "accepted", "refused"


def main() -> None:
    """Print `ACCEPTED` or `REFUSED`, and fail if the answer is neither."""
    # A command that only sends this source should not wait for the driver to load.
    import psycopg

    # With the name of a tool, a refusal does not count as a customer's error.
    where = json.loads(sys.argv[1]) | {"application_name": "psql", "connect_timeout": 30}
    try:
        psycopg.connect(password=sys.stdin.read(), **where).execute("SELECT 1")
        print(ACCEPTED)
    except psycopg.Error as wrong:
        said = " ".join(str(wrong).split())
        if "password authentication failed" not in said:
            sys.exit(said)
        print(REFUSED)


if __name__ == "__main__":
    main()
