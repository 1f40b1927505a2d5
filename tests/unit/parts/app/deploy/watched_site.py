"""A site with one page, as the rules that watch a release see it."""

from dataclasses import replace

from flightmode.api.routes.build_status_response import build_cluster_status
from flightmode.health.facts import CustomerEvidence, ExpectedReporters
from flightmode.model.app.releases import (
    ReleasesRecord,
)
from flightmode.model.monitoring.status import Status, StatusTerm
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.model.web.page_answers import (
    AnswerCounts,
    EntryAnswers,
    MachineAnswers,
    PageAnswers,
)
from flightmode.parts.app.hooks.health import HOOKS
from flightmode.parts.entry.state.rules.site_facts import SiteFacts
from tests.unit.parts.entry.overviews import WELL, heard, report
from tests.unit.views import view

PAGE = 7
FAILING = AnswerCounts(errors=300, failed_groups=1, failed_slices=0xFFF)
WORKING = AnswerCounts(good=300, served_groups=1)
STATUS = Status(store_reachable=True, writes="ams", state=StatusTerm(1, "ams"))


def build_overview(minute: AnswerCounts, latest: AnswerCounts | None = None, look: int = 0) -> EntryOverview:
    """All customers reach web2."""
    answers = EntryAnswers(str(look), 0.25, (PageAnswers(PAGE, (MachineAnswers("web2", minute, latest),)),), True)
    return replace(WELL, entries=heard(report("web1"), report("web2", answers=answers), ago_s=0.0))


def build_status(record: ReleasesRecord, minute: AnswerCounts = WORKING) -> Status:
    entry = SiteFacts(build_overview(minute))
    evidence = CustomerEvidence(ExpectedReporters(hooks=(HOOKS,)), entry=entry, releases=record)
    about = view("wit")
    return build_cluster_status(about, None, about.now_s, evidence)
