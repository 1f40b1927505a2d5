"""The answers of HAProxy's master socket."""

import pytest

from flightmode.errors import HaproxySilent
from flightmode.parts.entry.haproxy.master_socket import HaproxyProcesses, parse_processes, parse_stats

MASTER = """#<PID>          <type>          <reloads>       <uptime>        <version>
1162            master          5 [failed: 1]   0d00h02m07s     2.6.12
# workers
"""
CURRENT = "1271            worker          0               0d00h00m00s     2.6.12\n"
OLD = "# old workers\n1233            worker          3               0d00h00m43s     2.6.12\n"


def test_an_old_worker_is_never_taken_for_the_current_one() -> None:
    assert parse_processes(MASTER + CURRENT + OLD) == HaproxyProcesses(5, 1, 1271, (1233,))
    with pytest.raises(HaproxySilent):
        parse_processes(MASTER + OLD)


@pytest.mark.parametrize("answer", ["", "Can't find the target PID\n\n", "# pxname,svname,\napps,"])
def test_statistics_that_are_cut_off_do_not_mean_that_nothing_is_under_way(answer: str) -> None:
    with pytest.raises(HaproxySilent):
        parse_stats(answer)
