"""Says so when a bench measures compiled parts that are not built as users get them."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path


def describe_other_build(venv: Path, native: Path | None, serve: str) -> str:
    """Return the label for the figures, or an empty text for a release build.

    `native` is the proxy's extension module, and `serve` the value of FLIGHTMODE_SERVE.  The stamp
    of `./dev` speaks only for the module in the checkout that has `venv`.
    """
    stamp = venv / ".stamps" / "build"
    if "debug" in Path(serve).parts:
        return f"NOT A RELEASE BUILD: FLIGHTMODE_SERVE names {serve}"
    if native is None or not stamp.exists() or native.resolve().parents[1] != venv.resolve().parent:
        return f"UNKNOWN BUILD: ./dev has not built {native or 'the compiled parts'}"
    profile = stamp.read_text().strip().rpartition(" ")[2]
    return "" if profile == "release" else f"NOT A RELEASE BUILD: the compiled parts have the profile {profile}"


@contextmanager
def label_other_build() -> Iterator[None]:
    """Print the label before and after the figures.  It goes to stderr, because some benches print JSON."""
    spec = find_spec("flightmode._native")
    native = Path(spec.origin) if spec and spec.origin else None
    label = describe_other_build(Path(sys.prefix), native, os.environ.get("FLIGHTMODE_SERVE", ""))
    line = label and f"*** {label}. Times and CPU figures count only for a release build: ./dev bench makes one.\n"
    print(line, end="", file=sys.stderr, flush=True)
    try:
        yield
    finally:
        sys.stdout.flush()
        print(line, end="", file=sys.stderr, flush=True)
