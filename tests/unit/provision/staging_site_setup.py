"""The setup that `test_staging_site.py` shares with other tests."""

from tests.unit.config.rules.staging_site_rules_setup import STAGED

WITH_CACHE = f"{STAGED}[cache]\nmemory_mb = 64\n"
