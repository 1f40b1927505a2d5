"""Tests the checks that run before the kernel's settings are applied."""

import subprocess
from pathlib import Path

import pytest

from flightmode.provision.desired.desired_state import CONGESTION
from flightmode.provision.facts_with_parts import render_facts_script
from tests.unit.provision.plan_setup import want


@pytest.mark.parametrize(
    ("allowed", "module", "told"),
    [("reno bbr", "false", True), ("reno cubic", "true", True), ("reno cubic", "false", False)],
)
def test_bbr_is_set_only_where_the_kernel_has_it(tmp_path: Path, allowed: str, module: str, told: bool) -> None:
    """A setting that the facts don't show is not applied."""
    assert want("ams").kernel[CONGESTION] == "bbr"
    (ipv4 := tmp_path / "net/ipv4").mkdir(parents=True)
    (ipv4 / "tcp_congestion_control").touch()
    (ipv4 / "tcp_allowed_congestion_control").write_text(allowed)
    whole = render_facts_script(want("ams"))
    begin = whole.rindex("for name in", 0, whole.index(CONGESTION))
    loop = whole[begin : whole.index("done", begin) + 4].replace("/proc/sys", str(tmp_path))
    programs = f"modprobe() {{ {module}; }}; sysctl() {{ echo cubic; }}; "
    said = subprocess.run(["sh", "-c", programs + loop], check=True, capture_output=True, text=True)
    assert said.stdout == f"kernel {CONGESTION} cubic\n" * told
