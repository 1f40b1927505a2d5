"""The setup that `test_prometheus_rules.py` shares with other tests."""

from chaos.programs import bin_dir

PROMTOOL = bin_dir("prometheus") / "promtool"
