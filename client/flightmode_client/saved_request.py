"""Puts a Django request back into the state in which it arrived."""

from io import SEEK_END, SEEK_SET, BytesIO
from typing import Any


class SavedRequest:
    """Keeps at most `most_bytes` of the body, and reads none of it before the application does."""

    def __init__(self, request: Any, most_bytes: int) -> None:
        self._request = request
        self._body = request._stream = _RecordedBody(request._stream, most_bytes)
        self._attributes, self._meta = dict(vars(request)), dict(request.META)

    def find_obstacle(self) -> str:
        """Say why the request can't be restored, or return nothing."""
        if self._attributes.get("_files"):
            return "an earlier middleware has opened the uploads"
        return "" if self._body.is_whole else "the body is larger than FILE_UPLOAD_MAX_MEMORY_SIZE"

    def restore(self) -> None:
        """Drop all that the run has attached, such as the session, the user, messages and uploads."""
        request = self._request
        request.close()
        vars(request).clear()
        vars(request).update(self._attributes)
        request.META.clear()
        request.META.update(self._meta)
        self._body.rewind()


class _RecordedBody:
    def __init__(self, source: Any, most_bytes: int) -> None:
        self.is_whole = True
        self._source, self._most_bytes = source, most_bytes
        self._seen = BytesIO()

    def read(self, size: int | None = -1, /) -> bytes:
        return self._complete(self._seen.read(size), self._source.read, size)

    def readline(self, size: int | None = -1, /) -> bytes:
        start = self._seen.readline(size)
        return start if start.endswith(b"\n") else self._complete(start, self._source.readline, size)

    def seekable(self) -> bool:
        """Django measures a body that it can seek, and so refuses a large one that has no Content-Length."""
        return bool(self._source.seekable())

    def seek(self, offset: int, whence: int = SEEK_SET, /) -> int:
        """Serve that measurement, which goes to the end and back before any read.  The source keeps its position."""
        if whence != SEEK_END:
            return self._seen.seek(offset, whence)
        position = self._source.tell()
        end: int = self._source.seek(offset, SEEK_END)
        self._source.seek(position)
        return end

    def rewind(self) -> None:
        self._seen.seek(0)

    def close(self) -> None:
        """Leave the source open for the next run.  Its server closes it."""

    def _complete(self, start: bytes, read: Any, size: int | None) -> bytes:
        more: bytes = read() if size is None or size < 0 else read(size - len(start))
        self.is_whole &= self._seen.tell() + len(more) <= self._most_bytes
        if self.is_whole:
            self._seen.write(more)
        return start + more
