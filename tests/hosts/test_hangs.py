"""Hung services, a lone boot and damaged files, on three hosts with systemd."""

import pytest

from tests.hosts.damage_checks import check_damaged_files
from tests.hosts.hang_checks import check_hangs, check_lone_boot
from tests.hosts.machines import missing
from tests.hosts.power_lab import buying, open_shop, until_recovered

pytestmark = [
    pytest.mark.hosts,
    pytest.mark.story,
    pytest.mark.long,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(missing() is not None, reason=str(missing())),
]


def test_what_hangs_is_restarted_and_a_lone_machine_rings() -> None:
    with open_shop() as site, buying(site):
        for check in (check_hangs, check_lone_boot, check_damaged_files):
            print(check(site))
            until_recovered(site)
