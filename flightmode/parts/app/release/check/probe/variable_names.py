"""Says what the name of a variable or a setting stands for.  Pure."""

from __future__ import annotations

import re

SIGNING_KEY = re.compile(
    r"(?i)((django|flask|app|jwt|session|cookie|csrf|wtf|auth|authjwt|security|access|refresh|token|simple)[_.]+)*"
    r"(secret(_?key)?|signing_key|jwt_key)"
)
"""The key of a bucket or of a payment service does not match."""
ENCRYPTION_KEY = re.compile(
    r"(?i)(^|[_.])(encrypt(ion|ed)?|crypt(o|ography)?|fernet|cipher|aes)(_\w+)?_(keys?|secret|passphrase|password)$"
)
OWN_KEY = re.compile(r"(?i)(^|[_.])((signing|hmac)_(keys?|secret)|pepper)$")
"""Another key that protects the application's own data."""
CREDENTIAL = re.compile(r"(?i)(^|[_.])(secret|token|password|passphrase|salt|(secret|api|private|access|master)_?key)$")
NO_SECRET = re.compile(r"(?i)(^|[_.])(public|publishable|test|testing|dev|example|mapbox|maps)[_.]")
_SERVICES = {
    "queue": r"BROKER|QUEUE|CELERY|RQ|HUEY",
    "cache": r"CACHE",
    "redis": r"REDIS|VALKEY",
    "database": r"DB|DATABASES?|POSTGRES(QL)?|PG|SQL|SQLALCHEMY|RDS",
}
_PARTS = {
    "url": r"URL|URI|DSN|LOCATION|STRING|BROKER|RESULT_BACKEND",
    "host": r"HOST|HOSTNAME|SERVER",
    "port": r"PORT",
    "user": r"USER|USERNAME",
    "password": r"PASSWORD|PASSWD|PASS|PWD",
    "name": r"NAME|DB|DATABASE|DBNAME",
}


def find_address_part(name: str) -> tuple[str, str] | None:
    """Return the service and the part of its address, like `("database", "host")` for DB_HOST."""
    name = re.sub(r"^(PG|DB)(?=[A-Z])", r"\1_", name.upper())
    if re.search(r"(^|_)(TEST|MYSQL|MONGO|SQLITE|SENTINEL|REPLICA|READ_URL|WRITE_URL)", name):
        return None
    service = next((candidate for candidate, words in _SERVICES.items() if re.search(f"(^|_)({words})_", name)), "")
    part = next((candidate for candidate, words in _PARTS.items() if re.search(f"_({words})$", name)), "")
    if not service or not part or (service != "database" and name.endswith("_NAME")):
        return None
    # A Redis for all purposes may hold tasks, and only the queue's keys are never evicted.
    return "queue" if service == "redis" else service, part
