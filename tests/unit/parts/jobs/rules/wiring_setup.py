"""The setup that `test_wiring.py` shares with other tests."""

from tests.unit.provision.plan_setup import TEXT

APP = f'{TEXT}[app]\ncommand = "serve"\n'
JOBS = '[jobs.mail]\nschedule = "30 4 * * *"\ncommand = "send"\n'
