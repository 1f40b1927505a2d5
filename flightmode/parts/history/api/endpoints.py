"""The endpoints of the node's record."""

from typing import Final

from pydantic import BaseModel

from flightmode.api.endpoint import Endpoint
from flightmode.api.server.auth import OWNER, OWNER_OR_DEPUTY, WITNESS
from flightmode.model import history_record
from flightmode.model.record_news import NEWS_PATH
from flightmode.parts.history.api import ingest_routes, routes

_PERIOD: Final = (
    ("from", "The start, in Unix time. The default is an hour before `to`."),
    ("to", "The end, in Unix time. The default is now."),
)
_PAGED: Final = (*_PERIOD, ("after", "The `after` of the previous page."))


def _build_get_endpoint(path: str, summary: str, answer: type[BaseModel], *queries: tuple[str, str]) -> Endpoint:
    answers = {200: "It has this node's time. It does not need etcd."}
    answers |= {400: "A parameter is wrong."} if queries else {}
    answers |= {503: "The record can't be read."}
    name = path[1:].replace("/", "_")
    return Endpoint(
        "GET", path, name, summary, answers, answer, None, queries, live=True, admits=OWNER_OR_DEPUTY | WITNESS
    )


RECORD_ENDPOINTS: Final = (
    _build_get_endpoint(
        history_record.PATH,
        "What this node has recorded: events, what customers got, and the clocks' differences.",
        routes.RecordAnswer,
        *_PAGED,
        ("counts", "With `all`, also the counts of proxies and entries that have no failure."),
    ),
    _build_get_endpoint(history_record.SAMPLES_PATH, "The samples, one for each 10 s.", routes.SamplesAnswer, *_PAGED),
    _build_get_endpoint(
        history_record.SERIES_PATH,
        "The samples in even steps, for plots.",
        routes.SeriesAnswer,
        *_PERIOD,
        ("points", "The most steps, from 2 to 2000. The default is 700."),
    ),
    _build_get_endpoint(
        history_record.UPTIME_PATH,
        "What customers got on each day, with the terms and the drills, for up to 400 days.",
        routes.UptimeAnswer,
        *_PAGED,
    ),
    _build_get_endpoint(
        history_record.LATEST_PATH, "The last sample, and whether the node records.", routes.LatestAnswer
    ),
    Endpoint(
        "POST",
        NEWS_PATH,
        "record_news",
        "For stewards: fetch what this node has seen, to record it.",
        {200: "The news.", 400: "The request is incomplete."},
        ingest_routes.NewsAnswer,
        ingest_routes.AskedBody,
        hears=True,
        admits=OWNER | WITNESS,
    ),
    Endpoint(
        "POST",
        history_record.DEPLOYS_PATH,
        "record_deploy",
        "Tell this node of a deploy or a rollback, for its record.",
        {202: "The steward records it within 10 s.", 400: "The request is incomplete."},
        body=ingest_routes.DeployBody,
    ),
)
