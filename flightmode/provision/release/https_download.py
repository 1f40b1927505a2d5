"""Downloads a file to the operator's machine, with the proxy and the CA certificates that pip would use."""

import asyncio
import os
import ssl
import string
from urllib.parse import quote, urljoin, urlsplit

import certifi

from flightmode.provision.release.wheel_format import MAX_BYTES
from flightmode.trusted_authorities import accept_private_authorities

_SILENT_S = 20.0
_DOWNLOAD_WITHIN_S = 600.0
_MAX_REDIRECTS = 10


async def download_file(url: str) -> bytes:
    """Return the file's content.  It follows redirects, but only to HTTPS.  Raises OSError."""
    # Imported here: they are slow to import, and few runs download.
    import aiohttp
    from yarl import URL

    tls = _load_authorities()
    idle_timeout = aiohttp.ClientTimeout(sock_connect=_SILENT_S, sock_read=_SILENT_S)
    session = aiohttp.ClientSession(timeout=idle_timeout, trust_env=True, max_field_size=1 << 16)
    try:
        async with session, asyncio.timeout(_DOWNLOAD_WITHIN_S):
            for _ in range(_MAX_REDIRECTS):
                if urlsplit(url).scheme != "https":
                    raise OSError("files are downloaded only over HTTPS")
                # A signed URL must keep its percent-encoding.
                address = URL(quote(url, safe=string.punctuation), encoded=True)
                async with session.get(address, ssl=tls, proxy=_find_proxy(url), allow_redirects=False) as answer:
                    if 300 < answer.status < 400 and "location" in answer.headers:
                        url = urljoin(url, answer.headers["location"])
                        continue
                    if answer.status != 200:
                        raise OSError(f"HTTP {answer.status}")
                    if answer.content_type == "text/html":
                        raise OSError("the answer is a web page")
                    content = bytearray()
                    async for part in answer.content.iter_any():
                        content += part
                        if len(content) > MAX_BYTES:
                            raise OSError("the file is too large")
                    return bytes(content)
    except aiohttp.ClientResponseError as failure:
        # The exception's full text may contain a proxy's password.
        raise OSError(f"HTTP {failure.status}: {failure.message}") from None
    except (aiohttp.ClientError, TimeoutError, ValueError) as failure:
        raise OSError(str(failure) or "the download timed out") from None
    raise OSError("too many redirects")


def _find_proxy(url: str) -> str | None:
    """Obey the same variables as pip.  aiohttp by itself takes only an `https_proxy` that begins with http://."""
    from urllib.request import getproxies, proxy_bypass  # noqa: TID251

    proxies = getproxies()
    proxy = proxies.get("https") or proxies.get("all")
    if not proxy or proxy_bypass(urlsplit(url).hostname or ""):
        return None
    parts = urlsplit(proxy if "://" in proxy else f"http://{proxy}")
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise OSError("https_proxy or all_proxy names no HTTP proxy")
    return parts.geturl()


def _load_authorities() -> ssl.SSLContext:
    """Like pip, trust this machine's CA certificates and a bundle: a Python on macOS may have none of its own."""
    path = os.environ.get("REQUESTS_CA_BUNDLE") or os.environ.get("CURL_CA_BUNDLE") or certifi.where()
    tls = accept_private_authorities(ssl.create_default_context())
    if os.path.isdir(path):
        tls.load_verify_locations(capath=path)
    else:
        tls.load_verify_locations(cafile=path)
    return tls
