"""Proves an idle proxy's way to the primary, so that a quiet night hides no outage.

A probe knocks at the proxy's own port, and then makes a new login at the primary, as a pool would
(rust/proxy/src/probe.rs).  It tries the logins that clients used last; one that works is enough.
Without those it tries the configured login, and without that it only connects.

A refusal counts only if the login should work.  A dropped database does not, and neither does an
old password that the proxy knows only from a client's login.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

import structlog

from flightmode.config import Config
from flightmode.config.proxy import Proxy
from flightmode.model.hosts.api_and_ssh_address import LOOPBACK_BY_WILDCARD
from flightmode.model.traffic.proxy_traffic import EVERY_S, NO_ROOM, IdleProbeResult, ProxySample

_log = structlog.get_logger("proxy.probe")

IDLE_S: Final = 14.0
"""The time after a success until a probe is due.  It is a little short of three reports."""
_WITHIN_S: Final = 5.0
_REST_S: Final = 600.0
"""How long a login is left out after a refusal that proves nothing.  PostgreSQL logs each one."""
_MOST_LOGINS: Final = 3
_LONGEST: Final = 300
_BARRED: Final = ("42501", "55000")
"""The role may not connect to this database, or nobody may."""
_OF_ONE_DATABASE: Final = ("0A", "22", "3D", "3F", "42")
"""PostgreSQL has accepted the password, but not the database's name or a setting."""

_SSL_REQUEST: Final = b"\0\0\0\x08\x04\xd2\x16\x2f"
"""The proxy answers it with one byte.  systemd alone would accept the connection, and be silent."""

Login = tuple[str, str]
"""A database and a user."""
Try = Callable[[Login | None], Awaitable[Mapping[str, Any]]]
"""Probes the primary with this login.  Returns `ProbeResult` of rust/proxy/src/probe.rs."""


@dataclass(frozen=True, slots=True)
class DefaultLogin:
    """The login that flightmode.toml suggests before any client has come."""

    login: Login
    must_work: bool


def find_default_login(config: Config, user: str) -> DefaultLogin | None:
    """Return the login of the default user.  None if the proxy has its own list of users."""
    proxy = config.proxy
    if proxy.users_file is not None or proxy.auth_query is not None:
        return None
    database = next((name for name in proxy.databases if name != "*"), "postgres")
    # The user's own rules may admit the application only to its own database.
    is_open = all(rule.database == "all" for rule in config.postgres.hba)
    return DefaultLogin((database, user), must_work=is_open)


def wrap_native_probe(probe: Callable[[str, float], str], stats: Callable[[], str]) -> Try:
    """Adapt the methods of `_native.Proxy`."""

    def attempt(login: Login | None) -> Mapping[str, Any]:
        named = None if login is None else {"database": login[0], "user": login[1]}
        found: dict[str, Any] = json.loads(probe(json.dumps(named), _WITHIN_S))
        if found.get("sqlstate") == NO_ROOM:
            # The proxy's own servers may be what fills the limit, and they serve clients.
            pools = json.loads(stats())["pools"]
            if any(each["servers_idle"] or each["servers_active"] for each in pools):
                return {"result": "skipped"}
        return found

    return lambda login: asyncio.to_thread(attempt, login)


async def probe_own_port(proxy: Proxy) -> str | None:
    """Return why the proxy's own port does not answer, or None if it does.

    Behind a load balancer it is not tried, because a firewall should then admit nobody else.
    """
    if proxy.proxy_protocol:
        return None
    host = LOOPBACK_BY_WILDCARD.get(proxy.host, proxy.host)
    try:
        async with asyncio.timeout(_WITHIN_S):
            reader, writer = await asyncio.open_connection(host, proxy.port)
            try:
                writer.write(_SSL_REQUEST)
                await reader.readexactly(1)
            finally:
                writer.close()
    except (OSError, EOFError) as wrong:
        return f"its own port {proxy.port} does not answer: {str(wrong) or 'timed out'}"
    return None


class IdleProber:
    """Decides when to probe and with which logins, and remembers the result."""

    def __init__(
        self,
        attempt: Try,
        knock: Callable[[], Awaitable[str | None]],
        configured: Callable[[], DefaultLogin | None],
        now_s: Callable[[], float],
    ) -> None:
        self._attempt, self._knock = attempt, knock
        self._configured, self._now_s = configured, now_s
        self._served: dict[Login, int] = {}
        """The successes of each pool that has had some.  The one that had the latest is last."""
        self._proven: set[Login] = set()
        self._resting: dict[Login, float] = {}
        self._due_s = now_s()
        self._failing_since_s: float | None = None
        self._probed = IdleProbeResult()
        self._resets = 0

    def observe_traffic(self, sample: ProxySample) -> IdleProbeResult:
        """Note the clients' successes, and return the result for the report."""
        now = {(each.database, each.user): each.succeeded for each in sample.pools}
        for login, succeeded in now.items():
            if succeeded and succeeded != self._served.get(login):
                self._served.pop(login, None)
                self._served[login] = succeeded
                self._resting.pop(login, None)
                self.reset()
        while len(self._served) > len(now) + _MOST_LOGINS:
            del self._served[next(login for login in self._served if login not in now)]
        return self._probed

    def reset(self) -> None:
        """Forget the failures so far, because clients are served or the primary has changed."""
        self._failing_since_s, self._probed = None, IdleProbeResult()
        self._due_s = self._now_s() + IDLE_S
        self._resets += 1

    def on_new_primary(self) -> None:
        """Forget the failures, but do not postpone a probe that is due."""
        due_s = self._due_s
        self.reset()
        self._due_s = due_s

    async def run(self) -> None:
        """Probe until cancelled.  An error is only logged, so that no client is affected."""
        while True:
            await asyncio.sleep(max(self._due_s - self._now_s(), EVERY_S))
            try:
                await self.probe_if_due()
            except Exception:
                _log.exception("internal error while probing the primary")

    async def probe_if_due(self) -> None:
        """Probe once, if that is due."""
        began_s, resets = self._now_s(), self._resets
        if began_s < self._due_s:
            return
        why = await self._find_failure_reason()
        if resets != self._resets:
            return
        if why is None:
            self.reset()
            return
        if self._failing_since_s is None:
            self._failing_since_s = began_s
            _log.warning("the probe of the primary failed", why=why)
        self._probed = IdleProbeResult(round(self._now_s() - self._failing_since_s, 1), why[:_LONGEST])

    async def _find_failure_reason(self) -> str | None:
        """Return why a new client would not be served.  None if it would, or if nobody knows."""
        refusals: list[str] = []
        for login in (*self._candidate_logins(), None):
            if refusals and login not in self._served:
                break
            found = await self._attempt(login)
            match found["result"]:
                case "skipped":
                    return None
                case "unreachable":
                    return str(found["why"])
                case "passed":
                    self._proven = set() if login is None else {login}
                    return await self._knock()
                case _ if login is None or self._is_real_failure(login, found):
                    refusals.append(found["why"])
                case _:
                    self._resting[login] = self._now_s() + _REST_S
        return refusals[0]

    def _candidate_logins(self) -> list[Login]:
        now_s, given = self._now_s(), self._configured()
        self._resting = {login: end_s for login, end_s in self._resting.items() if end_s > now_s}
        used = [login for login in reversed(self._served) if login not in self._resting]
        is_awake = given is not None and given.login not in self._resting
        fallback = [given.login] if given is not None and is_awake else []
        return list(dict.fromkeys((*used[:_MOST_LOGINS], *fallback)))

    def _is_real_failure(self, login: Login, refusal: Mapping[str, Any]) -> bool:
        """Whether a client would be refused too, and should not be."""
        sqlstate = str(refusal["sqlstate"])
        if sqlstate in _BARRED:
            return login in self._served
        if sqlstate.startswith(_OF_ONE_DATABASE):
            return False
        if sqlstate == "28P01":
            return bool(refusal["listed"])
        if sqlstate.startswith("28"):
            must_work = self._configured() == DefaultLogin(login, must_work=True)
            return must_work or login in self._served or login in self._proven
        return True
