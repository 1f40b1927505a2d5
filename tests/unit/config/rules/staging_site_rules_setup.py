"""The setup that `test_staging_site_rules.py` shares with other tests."""

from tests.unit.config.text.entry_edit_setup import TEXT

APP = """[jobs.bills]
schedule = "0 4 * * *"
command = "bill"
[app]
command = "serve"
migrate = "migrate"
secrets_file = "secrets/app.env"
workers = { mail = "send", beat = "beat" }
"""
TABLE = '[app.staging]\ndomain = "Staging.example.org"\n'
STAGED = TEXT + APP + TABLE
