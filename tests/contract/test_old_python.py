"""A Mac comes with Python 3.9."""

import subprocess
from pathlib import Path

import pytest

from chaos.programs import bin_dir


@pytest.mark.slow
@pytest.mark.parametrize("code", ["import flightmode", "import runpy; runpy.run_path('flightmode/version.py')"])
def test_python_3_9_is_told_what_to_type(code: str) -> None:
    """setup.py must parse there, because it runs version.py."""
    argv = [bin_dir("python-3.9") / "python", "-Bc", f"compile(open('setup.py').read(), '', 'exec'); {code}"]
    done = subprocess.run(argv, cwd=Path(__file__).parents[2], capture_output=True, text=True)
    assert done.returncode == 1
    assert done.stderr.startswith("Flightmode needs Python 3.14 or newer, and this is 3.9.")
    assert "uv tool install --python" in done.stderr
