"""The setup that `test_own_user.py` shares with other tests."""

import hashlib
import hmac
from base64 import b64encode
from pathlib import Path

from bench.harness.postgres_servers import give

SCRAM = {"type": "host", "method": "scram-sha-256"}
ASLEEP = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"


def private(path: Path, text: str) -> str:
    path.write_text(text)
    path.chmod(0o600)
    give(path)
    return str(path)


def scram_secret(password: str) -> str:
    """Return the SCRAM secret of a password, as PostgreSQL stores it."""

    def base64(data: bytes) -> str:
        return b64encode(data).decode()

    def keyed(key: bytes, word: bytes) -> bytes:
        return hmac.digest(key, word, "sha256")

    salt = b"0123456789abcdef"
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, 4096)
    stored = hashlib.sha256(keyed(salted, b"Client Key")).digest()
    both = f"{base64(stored)}:{base64(keyed(salted, b'Server Key'))}"
    return f"SCRAM-SHA-256$4096:{base64(salt)}${both}"
