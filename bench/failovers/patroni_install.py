"""Installs Patroni into a virtual environment of its own, once."""

import os
import subprocess
import sys
import venv
from pathlib import Path

VERSION = "4.1.5"
_PINS = (f"patroni[etcd3]=={VERSION}", "psycopg[binary]==3.3.9")
_HOME = Path(__file__).resolve().parents[2] / ".flightmode" / "patroni"
_WITHIN_S = 600


def install_patroni() -> Path:
    """Return the path of the program.  An install that was interrupted, or has other pins, is replaced."""
    stamp, pins = _HOME / "pins", " ".join(_PINS)
    if not stamp.exists() or stamp.read_text() != pins:
        print(f"installing {pins} into {_HOME}", file=sys.stderr)
        venv.create(_HOME, clear=True, symlinks=True)
        pip = [sys.executable, "-m", "pip", "--python", str(_HOME / "bin" / "python")]
        environment = os.environ | {"PYTHONPATH": ""}
        subprocess.run([*pip, "install", "--quiet", *_PINS], env=environment, timeout=_WITHIN_S, check=True)
        stamp.write_text(pins)
    return _HOME / "bin" / "patroni"
