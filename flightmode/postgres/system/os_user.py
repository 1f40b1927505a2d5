"""The system users that run PostgreSQL and a staging copy."""

import pwd

from flightmode.errors import ConfigInvalid
from flightmode.shell_template import sh


def look_up_system_user(name: str) -> pwd.struct_passwd:
    """Look up the user.  Raises ConfigInvalid."""
    try:
        return pwd.getpwnam(name)
    except KeyError:
        text = f"postgres.user: there is no user {name!r} on this machine"
        hint = sh(t"adduser --system --group {name}")
        raise ConfigInvalid("flightmode.toml", (text,), hint=hint) from None


def look_up_staging_user(name: str) -> pwd.struct_passwd:
    """Look up the user of a staging copy.  Raises ConfigInvalid."""
    try:
        return pwd.getpwnam(name)
    except KeyError:
        text = f"postgres.staging_user: there is no user {name!r} on this machine yet"
        raise ConfigInvalid("flightmode.toml", (text,), hint="flightmode provision") from None
