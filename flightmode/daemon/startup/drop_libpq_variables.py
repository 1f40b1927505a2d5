"""Keeps libpq's environment variables away from Flightmode's own connections."""

import os


def drop_libpq_variables() -> None:
    """Remove every PG* variable from this process, and so from its children.

    libpq fills each option that a connection does not name from them.  PGPASSWORD would replace the
    password file, and PGHOSTADDR the host.  The job runner keeps them: they are the application's.
    """
    for name in [each for each in os.environ if each.startswith("PG")]:
        del os.environ[name]
