"""Tests that `flightmode.errors` finds every code, whatever the process has imported."""

import importlib
import pkgutil
import re
import subprocess
import sys
from pathlib import Path

import flightmode
from flightmode import errors

PROGRAM = """
import sys
from flightmode.errors import all_error_classes, find_error_class
assert find_error_class("FM816") and not find_error_class("None")
assert not any(name.startswith(("flightmode.parts", "flightmode.health")) for name in sys.modules)
assert find_error_class("FM755") and "flightmode.parts.cache" not in sys.modules
print(*(each.code for each in all_error_classes()))
"""


def test_a_new_process_knows_every_code() -> None:
    sources = "".join(path.read_text() for path in Path(flightmode.__file__).parent.rglob("*.py"))
    defined = set(re.findall(r'(?m)^    code = "(FM\d+)"', sources))
    known = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True).split()
    assert "FM755" in defined
    assert defined - set(known) == set()


def test_the_package_offers_each_error_of_its_modules() -> None:
    """It fails for a module that `errors/__init__.py` does not import, and for two errors of one name."""
    for module_info in pkgutil.iter_modules(errors.__path__, "flightmode.errors."):
        for name, value in vars(importlib.import_module(module_info.name)).items():
            if isinstance(value, type) and issubclass(value, errors.FlightmodeError):
                assert getattr(errors, name, None) is value, f"{module_info.name}.{name}"
