"""Which answers of a rehearsal's copy stop an upgrade."""

import pytest

from flightmode.model.postgres.upgrade_disk_state import UpgradeObstacle
from flightmode.postgres.major_upgrade.probe_verdict import (
    UpgradeProbe,
    UpgradeProbeKind,
    UpgradeProbeResult,
    compare_probe_results,
    judge_schema_check,
)

ONE, TWO, FAILS = (
    UpgradeProbeResult(((1,),)),
    UpgradeProbeResult(((2,),)),
    UpgradeProbeResult(error="no such function"),
)
LATE = UpgradeProbeResult(error="timeout", is_unknown=True)


@pytest.mark.parametrize(
    ("kind", "before", "after", "verdict"),
    [
        (UpgradeProbeKind.REFRESH, ONE, ONE, type(None)),
        (UpgradeProbeKind.INDEX, None, ONE, type(None)),
        (UpgradeProbeKind.REFRESH, ONE, TWO, UpgradeObstacle),
        (UpgradeProbeKind.GENERATED, ONE, TWO, UpgradeObstacle),
        (UpgradeProbeKind.LEXEMES, TWO, ONE, UpgradeObstacle),
        (
            UpgradeProbeKind.LEXEMES,
            UpgradeProbeResult(((5, 0),)),
            UpgradeProbeResult(((5, 0),)),
            type(None),
        ),
        (
            UpgradeProbeKind.LEXEMES,
            UpgradeProbeResult(((5, 2),)),
            UpgradeProbeResult(((5, 2),)),
            str,
        ),
        (UpgradeProbeKind.LETTERS, ONE, TWO, str),
        (UpgradeProbeKind.ANALYZE, UpgradeProbeResult(), FAILS, UpgradeObstacle),
        (UpgradeProbeKind.INDEX, None, FAILS, UpgradeObstacle),
        (UpgradeProbeKind.REFRESH, FAILS, FAILS, str),
        (UpgradeProbeKind.REFRESH, LATE, ONE, str),
        (UpgradeProbeKind.INDEX, None, LATE, str),
    ],
)
def test_only_a_change_refuses_and_what_was_not_seen_is_left_to_the_owner(
    kind: UpgradeProbeKind,
    before: UpgradeProbeResult | None,
    after: UpgradeProbeResult,
    verdict: type,
) -> None:
    found = compare_probe_results(UpgradeProbe(kind, "shop", 1, "shop.public.it", ()), before, after, 18)
    assert isinstance(found, verdict)
    assert found is None or "shop.public.it" in str(found)


def test_only_a_function_that_pg_upgrade_cannot_inline_refuses_before_it() -> None:
    probe = UpgradeProbe(UpgradeProbeKind.SCHEMA, "shop", 1, "shop.public.it", ())
    answers = (
        ONE,
        FAILS,
        UpgradeProbeResult(error='no such type CONTEXT: SQL function "f" during inlining'),
    )
    assert [judge_schema_check(probe, each) is None for each in answers] == [True, True, False]
