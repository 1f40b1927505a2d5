"""The endpoints of the node's record."""

from typing import Final

from pydantic import BaseModel

from flightmode.api.endpoint import Endpoint
from flightmode.api.server.auth import OWNER, OWNER_OR_DEPUTY, WITNESS
from flightmode.model import record as paths
from flightmode.model.record_news import NEWS_PATH
from flightmode.parts.history.api import news_routes as record_news
from flightmode.parts.history.api import routes as record

_PERIOD: Final = (
    ("from", "The start, in Unix time. The default is an hour before `to`."),
    ("to", "The end, in Unix time. The default is now."),
)
_PAGED: Final = (*_PERIOD, ("after", "The `after` of the previous page."))


def _read(path: str, summary: str, answer: type[BaseModel], *queries: tuple[str, str]) -> Endpoint:
    answers = {200: "It has this node's time. It does not need etcd."}
    answers |= {400: "A parameter is wrong."} if queries else {}
    answers |= {503: "The record can't be read."}
    name = path[1:].replace("/", "_")
    return Endpoint(
        "GET",
        path,
        name,
        summary,
        answers,
        answer,
        None,
        queries,
        live=True,
        admits=OWNER_OR_DEPUTY | WITNESS,
    )


RECORD_ENDPOINTS: Final = (
    _read(
        paths.PATH,
        "What this node has recorded: events, what customers got, and the clocks' differences.",
        record.RecordAnswer,
        *_PAGED,
        ("counts", "With `all`, also the counts of proxies and entries that have no failure."),
    ),
    _read(paths.SAMPLES_PATH, "The samples, one for each 10 s.", record.SamplesAnswer, *_PAGED),
    _read(
        paths.SERIES_PATH,
        "The samples in even steps, for plots.",
        record.SeriesAnswer,
        *_PERIOD,
        ("points", "The most steps, from 2 to 2000. The default is 700."),
    ),
    _read(
        paths.UPTIME_PATH,
        "What customers got on each day, with the terms and the drills, for up to 400 days.",
        record.UptimeAnswer,
        *_PAGED,
    ),
    _read(paths.LATEST_PATH, "The last sample, and whether the node records.", record.LatestAnswer),
    Endpoint(
        "POST",
        NEWS_PATH,
        "record_news",
        "For stewards: fetch what this node has seen, to record it.",
        {200: "The news.", 400: "The request is incomplete."},
        record_news.NewsAnswer,
        record_news.AskedBody,
        hears=True,
        admits=OWNER | WITNESS,
    ),
    Endpoint(
        "POST",
        paths.DEPLOYS_PATH,
        "record_deploy",
        "Tell this node of a deploy or a rollback, for its record.",
        {202: "The steward records it within 10 s.", 400: "The request is incomplete."},
        body=record_news.DeployBody,
    ),
)
