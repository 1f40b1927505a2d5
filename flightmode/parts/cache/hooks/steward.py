"""Builds the steward's duty `cache`."""

from functools import partial

from flightmode.config import locations_of
from flightmode.config.derived.derived_values import cache_of
from flightmode.model.app.cache import DUTY, WATCHER_SECRET, CacheObservation
from flightmode.parts.cache.redis_admin_client import CacheAdminClient
from flightmode.parts.cache.steward.monitor import EVERY_S, watch_cache
from flightmode.pki.passwords import read_secret
from flightmode.pki.private_files import APPS
from flightmode.pki.tls_contexts import fast_client_context
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.steward.hooks import StewardHooks, StewardSetup


def _build_duties(setup: StewardSetup) -> tuple[Duty, ...]:
    """Build the duty, if there is a cache.  A missing file fails a round, and not the steward."""
    cache, places = cache_of(setup.config), locations_of(setup.config, setup.node)
    if cache is None:
        return ()

    async def look() -> CacheObservation:
        tls = fast_client_context(places.tls_dir)
        tls.load_verify_locations(cafile=places.tls_dir / APPS)
        return await CacheAdminClient(cache, tls, read_secret(places.secrets_dir, WATCHER_SECRET)).observe_all()

    return (Duty(DUTY, DutyPlacement.ANYWHERE, EVERY_S, partial(watch_cache, look)),)


HOOKS = StewardHooks(_build_duties)
