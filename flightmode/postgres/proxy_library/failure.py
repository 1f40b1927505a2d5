"""The builder's error.  The distribution's Python runs the builder, so it can't import `flightmode.errors`."""


class LibraryBuildFailed(Exception):
    """The library could not be built, tried or installed."""

    def __init__(self, message: str, *, hint: str | None = None) -> None:
        super().__init__(message)
        self.hint = hint
