"""Which `-s` in a worker's command names the schedule file of `celery beat`."""

import pytest

from flightmode.model.app.app_report import remove_beat_schedule


@pytest.mark.parametrize(
    "command",
    [
        "celery -A shop beat{} -l INFO",
        "celery --app=shop -q worker{} -B",
        "python -m celery -A celery worker --beat{} && echo -s done",
        "celery -A shop worker & /venv/bin/celery -A shop.celery beat{}",
        "sh -c 'celery -A shop beat{}'",
    ],
)
@pytest.mark.parametrize("option", [" -s /tmp/x", " -sx", ' --schedule "a b"', " --schedule=x"])
def test_beat_loses_its_own_file(command: str, option: str) -> None:
    assert remove_beat_schedule(command.format(option)) == command.format("")


@pytest.mark.parametrize(
    "command",
    [
        "celery -A shop worker -s x",
        "celery -A beat worker -Q beat -s x",
        "celery -A shop flower -s x",
        "celery-exporter -s 10 beat",
        "python celery.py -s 5",
        "celery -A shop beat; curl -s localhost",
        "celery -A shop beat --scheduler a.B -n 'a -s b'",
        "celery -A shop beat -s $CELERY_BEAT_SCHEDULE",
    ],
)
def test_other_commands_stay(command: str) -> None:
    assert remove_beat_schedule(command) == command
