"""A host gets no setting that its release refuses."""

from dataclasses import replace

import pytest

from flightmode.config import parse_config
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.plan import plan_host_steps
from tests.unit.provision.plan_setup import BUNDLE, NOW_S, TEXT, done

SETTINGS = {
    "backup.required": "[backup]\nrequired = false\n",
    "app.staging.shared_variables": '[app]\ncommand = "serve"\n[app.staging]\nshared_variables = []\n',
}
NEW = "0.4.0.dev202701091200+g12345678-ab"


@pytest.mark.parametrize("key", SETTINGS)
@pytest.mark.parametrize("old", ["0.3.0-ab", "0.4.0.dev202701081306+gce759504-ab"])
def test_a_new_setting_comes_only_with_the_new_release(key: str, old: str) -> None:
    def list_refusals(text: str, release: str) -> tuple[str, ...]:
        config = parse_config(text)
        host = build_desired_host(config, "wit", BUNDLE)
        return plan_host_steps(config, host, replace(done(host), release=old), release, NOW_S).unfit

    (refusal,) = list_refusals(TEXT + SETTINGS[key], old)
    assert f"knows no {key}" in refusal
    assert list_refusals(TEXT + SETTINGS[key], NEW) == list_refusals(TEXT, old) == ()
