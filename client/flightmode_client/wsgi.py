"""WSGI middleware that shows your own page while the database is away."""

from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from flightmode_client.pages import AWAY_PAGE, RETRY_AFTER_S, UNKNOWN_PAGE, Page, Pages


class DatabaseAwayMiddleware:
    """Answers with `page` and 503, or with `unknown_page` and 500 after an unknown commit."""

    def __init__(
        self,
        app: WSGIApplication,
        *,
        page: Page = AWAY_PAGE,
        unknown_page: Page = UNKNOWN_PAGE,
        retry_after_s: int = RETRY_AFTER_S,
        content_type: str = "text/html; charset=utf-8",
    ) -> None:
        self._app = app
        self._pages = Pages(page, unknown_page, retry_after_s, content_type)

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        start = _HeldStart(start_response)
        try:
            body = _begun(self._app(environ, start), environ)
        except Exception as error:
            method = environ.get("REQUEST_METHOD", "")
            if start.is_sent or (answer := self._pages.answer(error, method)) is None:
                raise
            start_response(f"{answer.status.value} {answer.status.phrase}", answer.headers)
            return [answer.body]
        try:
            start.send()
        except BaseException:
            _close(body)
            raise
        return body


class _HeldStart:
    """Keeps the status and headers back until the body begins, so that they can be replaced."""

    def __init__(self, start_response: StartResponse) -> None:
        self._start_response = start_response
        self._held: tuple[str, list[tuple[str, str]]] | None = None
        self._write: Callable[[bytes], object] | None = None
        self.is_sent = False

    def __call__(self, status: str, headers: list[tuple[str, str]], exc_info: Any = None) -> Callable[[bytes], object]:
        if self.is_sent:
            return self._start_response(status, headers, exc_info)
        self._held = status, headers
        return self._write_now

    def send(self) -> None:
        if not self.is_sent and self._held:
            self._write = self._start_response(*self._held)
        self.is_sent = True

    def _write_now(self, data: bytes) -> None:
        self.send()
        assert self._write is not None
        self._write(data)


class _Begun:
    """A body whose first part has already been computed."""

    def __init__(self, body: Iterable[bytes]) -> None:
        self._body = body
        rest = iter(body)
        self._parts = chain(list(islice(rest, 1)), rest)

    def __iter__(self) -> Iterator[bytes]:
        return self._parts

    def close(self) -> None:
        _close(self._body)


def _begun(body: Iterable[bytes], environ: WSGIEnvironment) -> Iterable[bytes]:
    # The server has faster ways to send a list or a file, and neither needs the database.
    file_wrapper = environ.get("wsgi.file_wrapper")
    if isinstance(body, list) or type(body) is file_wrapper:
        return body
    try:
        return _Begun(body)
    except BaseException:
        _close(body)
        raise


def _close(body: Iterable[bytes]) -> None:
    if close := getattr(body, "close", None):
        close()
