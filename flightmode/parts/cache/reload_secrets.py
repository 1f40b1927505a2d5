"""Gives a running server new certificates and passwords.  Its clients stay connected."""

import hashlib
import re
import ssl
from pathlib import Path
from typing import Final

from flightmode.model.app.cache import EVICTION, SERVER, SERVER_CONF
from flightmode.parts.cache.redis_admin_client import CacheAdminClient
from flightmode.path_exists import path_exists

_UNIT: Final = Path("/etc/systemd/system", SERVER)
_HASH: Final = r"#[0-9a-f]{64}"


def digest_fixed_settings(directory: Path) -> str:
    """Return a digest of all that the server only takes when it starts."""
    paths = (directory / SERVER_CONF, directory / EVICTION, _UNIT)
    text = "\0".join(each.read_text() if path_exists(each) else "" for each in paths)
    return hashlib.sha256(re.sub(rf" {_HASH}|(?m:^masterauth .*)", "", text).encode()).hexdigest()


async def reload_secrets(client: CacheAdminClient, host: str, directory: Path) -> None:
    """Apply the secrets of the server's file, and check that it shows the new certificate.

    Raises OSError.
    """
    async with client.connect_to_server(host) as connection:
        for line in (directory / SERVER_CONF).read_text().splitlines():
            match line.split():
                case ["user", name, *_]:
                    hashes = re.findall(_HASH, line)
                    await connection.send_command("ACL", "SETUSER", name, "resetpass", *hashes)
                case ["masterauth" | "tls-cert-file" as key, value]:
                    # For one TLS file, the server reads all of them again.
                    await connection.send_command("CONFIG", "SET", key, value)
    async with client.connect_to_server(host) as connection:
        shown = connection.writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
    if ssl.DER_cert_to_PEM_cert(shown) not in (directory / "tls" / "peer.pem").read_text():
        raise OSError("the server still shows its old certificate")
