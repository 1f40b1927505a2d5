"""The error of the library's builder, which runs on the system's Python and can't import `flightmode.errors`."""


class LibraryBuildFailed(Exception):
    """The library could not be built, tested or installed."""

    def __init__(self, message: str, *, hint: str | None = None) -> None:
        super().__init__(message)
        self.hint = hint
