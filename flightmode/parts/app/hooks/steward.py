"""The steward's duties for releases."""

from collections.abc import Iterable

from flightmode.steward.duty import Duty
from flightmode.steward.hooks import StewardHooks, StewardSetup


def _build_duties(setup: StewardSetup) -> Iterable[Duty]:
    if not setup.has_database:
        return ()
    from flightmode.parts.app.deploy.orders.duties import build_release_duties

    return build_release_duties(setup)


HOOKS = StewardHooks(_build_duties)
