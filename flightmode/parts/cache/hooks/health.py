"""The check of the cache."""

from flightmode.health.facts import CheckStage, HealthHooks
from flightmode.parts.cache.rules.findings import check_cache_failover

HOOKS = HealthHooks({CheckStage.RESERVES: (check_cache_failover,)})
