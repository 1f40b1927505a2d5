"""The kinds of findings about a release that does harm: FM875 to FM878."""

from flightmode.health.finding import Level
from flightmode.health.finding_codes import Shortfall


class ReleaseHurts(Shortfall):
    """Since a deploy, there are clearly more server errors, slow pages or failed tasks than before it."""

    code = "FM875"
    hint = "flightmode rollback"
    level = Level.ALARM
    hurts = True


class ReleaseWentBack(Shortfall):
    """A release caused server errors, slow pages or failing tasks, so the cluster rolled back to the previous one."""

    code = "FM876"
    hint = "flightmode explain FM876"


class GoingBackFailed(Shortfall):
    """Pages or tasks got worse after a deploy, and trying the previous release did not help."""

    code = "FM877"
    hint = "flightmode explain FM877"
    level = Level.ALARM


class PreviousReleaseFails(Shortfall):
    """The cluster rolled back a bad release, and the previous one now fails on other pages."""

    code = "FM878"
    hint = "flightmode explain FM878"
    level = Level.ALARM
