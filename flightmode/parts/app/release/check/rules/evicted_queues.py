"""Names the line that moves a task queue out of the database from which a full cache evicts.  Pure."""

from typing import Final

from flightmode.parts.app.release.check.probe.facts import ReleaseFacts

_URL: Final = 'os.environ["QUEUE_URL"]'
_CODE: Final = {
    "Celery's broker": f"Celery's broker_url = {_URL}",
    "Celery's result backend": f"Celery's result_backend = {_URL}",
    "RQ's Redis": f"Queue(connection=Redis.from_url({_URL}))",
    "arq's Redis": f"RedisSettings.from_dsn({_URL})",
    "CHANNEL_LAYERS": f'"hosts": [{_URL}] in CHANNEL_LAYERS',
    "Q_CLUSTER": f'"redis": {_URL} in Q_CLUSTER, without "django_redis"',
}
_DJANGO_CODE: Final = {
    "Celery's broker": f"CELERY_BROKER_URL = {_URL}",
    "Celery's result backend": f"CELERY_RESULT_BACKEND = {_URL}",
    "RQ's Redis": f'{{"URL": {_URL}}} for each of RQ_QUEUES',
}
_CELERY_VARIABLES: Final = {"Celery's broker": "CELERY_BROKER_URL", "Celery's result backend": "CELERY_RESULT_BACKEND"}
"""Celery reads these itself, and prefers them to its settings."""


def suggest_queue_move(setting: str, facts: ReleaseFacts) -> tuple[str, ...]:
    """Return the remedy for one of `facts.queues_at_cache`."""
    if (variable := _CELERY_VARIABLES.get(setting)) in facts.cache_variables:
        line = f'[app.environment] {variable} = "{{queue.url}}", in place of its present value'
    else:
        codes = _CODE | _DJANGO_CODE if facts.framework == "django" else _CODE
        line = f"in the code: {codes.get(setting, f'give {setting} the URL {_URL}')}"
    return (line, 'or, while tasks still wait there: [cache] eviction = "noeviction"')
