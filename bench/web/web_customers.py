"""Customers of a site, and what they saw.

They are less patient than a browser, and less clever.  Each keeps a DNS answer for its TTL, tries
only one address of it, and never repeats a request.  So every failure is counted.
"""

import http.client
import itertools
import random
import socket
import ssl
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Self

import dns.exception
import dns.message
import dns.query

from bench.web.web_site import DOMAIN

CONNECT_S = 5.0
ANSWER_S = 20.0
VISIT = 6
"""The requests on one connection."""
_CSRF = "a" * 32


@dataclass(frozen=True, slots=True)
class Door:
    """How a customer finds the site."""

    name_server: tuple[str, int]
    trust: ssl.SSLContext
    port: int = 443
    answer_s: float = ANSWER_S

    def resolve(self) -> tuple[list[str], int]:
        """Return the site's addresses in order, and their TTL."""
        address, port = self.name_server
        question = dns.message.make_query(DOMAIN, "A")
        (records,) = dns.query.udp(question, address, CONNECT_S, port).answer
        return sorted(each.address for each in records), records.ttl

    def connect(self, address: str) -> http.client.HTTPConnection:
        """Open a verified connection to the site at that address."""
        link = http.client.HTTPSConnection(DOMAIN, self.port, context=self.trust)
        with socket.create_connection((address, self.port), CONNECT_S) as plain:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            link.sock = self.trust.wrap_socket(plain, server_hostname=DOMAIN)
        link.sock.settimeout(self.answer_s)
        # Or http.client would reconnect through the system's resolver.
        link.auto_open = 0
        return link


@dataclass(frozen=True, slots=True)
class Request:
    """One request of a customer.  Times are those of `time.monotonic`."""

    customer: int
    method: str
    number: int
    address: str
    began_s: float
    ended_s: float
    machine: str = ""
    """The answer's text, which names the machine whose application has answered."""
    failure: str = ""


Visit = Callable[[str, int], tuple[str, str | None]]
"""Returns the path and the form for a request's method and number."""


def of_web_shop(method: str, number: int) -> tuple[str, None]:
    """Visit the site of `web_shop.py`."""
    return f"/orders/{number}", None


class Customers:
    """Threads that send GETs and numbered POSTs until the block ends."""

    def __init__(self, door: Door, count: int, pause_s: float, visit: Visit = of_web_shop) -> None:
        self.count = count
        self.requests: list[Request] = []
        self._door, self._pause_s, self._visit = door, pause_s, visit
        self._numbers = itertools.count(1)
        self._ending = threading.Event()
        self._threads = [threading.Thread(target=self._shop, args=(n,)) for n in range(count)]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ending.set()
        for thread in self._threads:
            thread.join()

    def since(self, began_s: float) -> list[Request]:
        """Return the requests that have ended after that moment."""
        return [each for each in self.requests.copy() if each.ended_s > began_s]

    def are_served(self, since_s: float) -> bool:
        """Whether each customer has got an answer to a request that began after that moment."""
        good = (each for each in self.since(since_s) if not each.failure)
        return len({each.customer for each in good if each.began_s > since_s}) == self.count

    def _shop(self, customer: int) -> None:
        dice = random.Random(customer)
        link: http.client.HTTPConnection | None = None
        address, stale_s, sent = "", 0.0, customer
        while not self._ending.wait(dice.uniform(0, 2 * self._pause_s)):
            method, number = dice.choice(("GET", "POST")), next(self._numbers)
            began_s, machine, failure = time.monotonic(), "", ""
            try:
                if link is None and began_s >= stale_s:
                    addresses, ttl_s = self._door.resolve()
                    address, stale_s = addresses[customer % len(addresses)], began_s + ttl_s
                link = link or self._door.connect(address)
                machine, failure = self._ask(link, method, number)
            except (OSError, ValueError, http.client.HTTPException, dns.exception.Timeout) as error:
                failure = type(error).__name__
            times = began_s, time.monotonic()
            self.requests.append(Request(customer, method, number, address, *times, machine, failure))
            sent += 1
            if link is not None and (failure or link.sock is None or sent % VISIT == 0):
                link.close()
                link = None
        if link is not None:
            link.close()

    def _ask(self, link: http.client.HTTPConnection, method: str, number: int) -> tuple[str, str]:
        answer = send(link, method, *self._visit(method, number))
        text = answer.read().decode()
        return (text, "") if answer.status == 200 else ("", f"HTTP {answer.status}")


def send(link: http.client.HTTPConnection, method: str, path: str, form: str | None) -> http.client.HTTPResponse:
    """Send a request with the headers of a browser that has got the site's form."""
    # Django accepts this origin only if it knows that the request came by HTTPS.
    origin = f"https://{DOMAIN}" + ("" if link.port == 443 else f":{link.port}")
    headers = {"Origin": origin, "Cookie": f"csrftoken={_CSRF}", "X-CSRFToken": _CSRF}
    if form is not None:
        headers["Content-Type"] = "application/x-www-form-urlencoded"
    link.request(method, path, form, headers)
    return link.getresponse()


def failures(requests: Iterable[Request]) -> dict[str, int]:
    """Count the failed requests by their kind."""
    return dict(Counter(f"{each.method} {each.failure}" for each in requests if each.failure))


def summary(requests: Sequence[Request]) -> str:
    """Describe these requests in one line."""
    failed = failures(requests)
    longest_s = max((each.ended_s - each.began_s for each in requests), default=0.0)
    told = f"{len(requests)} requests, {sum(failed.values())} failed"
    return f"{told}{f' {failed}' if failed else ''}, the longest took {longest_s:.1f} s"


@dataclass(frozen=True, slots=True)
class Orders:
    """The customers' POSTs, compared with the numbers in the table."""

    acknowledged: int
    lost: list[int]
    twice: list[int]

    @classmethod
    def of(cls, requests: Iterable[Request], numbers: Iterable[int]) -> Self:
        rows = Counter(numbers)
        good = [each.number for each in requests if each.method == "POST" and not each.failure]
        twice = sorted(number for number, count in rows.items() if count > 1)
        return cls(len(good), sorted(set(good) - rows.keys()), twice)

    def __str__(self) -> str:
        lost, twice = len(self.lost), len(self.twice)
        return f"{self.acknowledged} POSTs acknowledged, {lost} lost, {twice} ran twice"
