"""The kinds of findings about the cache, FM780 to FM784 and FM857.  None concerns the database."""

from flightmode.health.finding_codes import Shortfall


class CacheDown(Shortfall):
    """The cache has no primary, so the application can't use it."""

    code = "FM780"
    hint = "flightmode explain FM780"


class CacheAlone(Shortfall):
    """A cache server is not a replica that could take over."""

    code = "FM781"
    hint = "flightmode explain FM781"


class SentinelSilent(Shortfall):
    """One of the cache's Sentinels does not answer."""

    code = "FM782"
    hint = "flightmode explain FM782"


class CacheUnseen(Shortfall):
    """No steward reports on the cache, so its state is unknown."""

    code = "FM783"
    hint = "flightmode explain FM783"


class CacheFilling(Shortfall):
    """The cache is filling with keys that are not declared as cached values, and so are never evicted."""

    code = "FM784"
    hint = "flightmode explain FM784"


class CacheFull(Shortfall):
    """The cache is nearly full of keys that may not be evicted. At 93 % it refuses new tasks."""

    code = "FM857"
    hint = "flightmode explain FM857"
