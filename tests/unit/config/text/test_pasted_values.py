"""What people paste means the same as the plain spelling, and hosts get that spelling."""

import subprocess
from base64 import b64decode
from hashlib import sha256
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.config.derived.backup_places import name_storage
from flightmode.config.text.machine_logins import clean_toml
from flightmode.errors import ConfigInvalid
from flightmode.model.text.pasted_values import clean_alert_address
from tests.unit.config.parsing_setup import GOOD

S3 = GOOD + '\n[backup]\nkind = "s3"\n'
ENDPOINT = S3 + 'bucket = "shop"\nendpoint = "VALUE"  # mine\n'
SFTP = GOOD + '\n[backup]\nkind = "sftp"\nuser = "u"\n'
FILES = {
    "endpoint": ENDPOINT,
    "bucket": S3 + 'endpoint = "s3.test"\nbucket = "VALUE"\n',
    "second": ENDPOINT.replace("VALUE", "a.test")
    + '[drills]\n[backup.second]\nkind = "s3"\nbucket = "two"\nendpoint = "VALUE"\n',
    "page": 'status_page = {bucket = "page", endpoint = "VALUE"}\n' + GOOD,
    "sftp": SFTP + f'host_fingerprint = "{"a" * 64}"\nhost = "VALUE"\n',
    "fingerprint": SFTP + 'host = "a.test"\nhost_fingerprint = "VALUE"\n',
    "domain": GOOD + '\n[entry]\ncertificate = "own"\ndomains = ["b.test", "VALUE"]\n',
    "node": GOOD.replace("10.0.0.1", "VALUE"),
    "url": GOOD + '\n[websites.shop]\nurl = "VALUE"\n',
}


@pytest.mark.parametrize(
    ("file", "pasted", "plain"),
    [
        ("endpoint", "https://s3.test", "s3.test"),
        ("endpoint", " HTTPS://S3.Test:443/\u00a0", "s3.test"),
        ("endpoint", "https://s3.test:9000/", "s3.test:9000"),
        ("endpoint", "https://s3.test/shop", "s3.test"),
        ("endpoint", "s3.test/", "s3.test"),
        ("second", "https://s3.test", "s3.test"),
        ("page", "https://s3.test", "s3.test"),
        ("bucket", "s3://shop/", "shop"),
        ("bucket", "arn:aws:s3:::shop", "shop"),
        ("sftp", "sftp://a.test/", "a.test"),
        ("fingerprint", ":".join(["AB"] * 32), "ab" * 32),
        ("domain", "https://a.test/", "a.test"),
        ("node", " 10.0.0.1/32", "10.0.0.1"),
        ("node", "[fd00::1]", "fd00::1"),
        ("url", " Https://a.test/Up ", "https://a.test/Up"),
    ],
)
def test_a_pasted_value_is_the_plain_one_here_and_on_hosts(file: str, pasted: str, plain: str) -> None:
    typed, meant = (FILES[file].replace("VALUE", each) for each in (pasted, plain))
    assert parse_config(typed) == parse_config(meant)
    assert clean_toml(typed) == clean_toml(meant) == meant


@pytest.mark.parametrize("endpoint", ["S3.Test", "s3.test:443", "s3.test:", "shop.s3.test"])
def test_a_storage_that_was_valid_keeps_its_name(endpoint: str) -> None:
    assert name_storage(parse_config(ENDPOINT.replace("VALUE", endpoint)).backup) == f"s3:{endpoint}/shop/flightmode"


@pytest.mark.parametrize(
    ("file", "pasted", "why"),
    [
        ("endpoint", "http://s3.test", "only over HTTPS"),
        ("endpoint", "https://s3.test/other", "belong in `bucket` and `path`"),
        ("endpoint", "https://shop.s3.test/", 'write "s3.test"'),
        ("endpoint", "https://key:hush@s3.test", "secrets directory"),
        ("endpoint", "https://s3.test/shop?signature=hush", "secrets directory"),
        ("endpoint", "https://s3.test:99999", "must be a host name"),
        ("bucket", "s3://shop/folder", "belongs in `path`"),
        ("sftp", "sftp://u:hush@a.test:23", "`user`, `port` and `path`"),
        ("domain", "http://a.test", 'write "a.test"'),
        ("domain", "https://a.test:8443", 'write "a.test"'),
        ("node", "10.0.0.0/24", "an IP address"),
    ],
)
def test_a_value_with_several_meanings_is_explained(file: str, pasted: str, why: str) -> None:
    with pytest.raises(ConfigInvalid) as refused:
        parse_config(FILES[file].replace("VALUE", pasted))
    (problem,) = refused.value.problems
    assert why in problem
    assert "hush" not in problem


@pytest.mark.parametrize("line", ["backup = 1", "backup = [1]", "backup.endpoint = 1", "entry.domains = [[1]]"])
def test_a_wrong_type_is_left_to_the_schema(line: str) -> None:
    with pytest.raises(ConfigInvalid):
        parse_config(f"{line}\n{GOOD}")


@pytest.mark.slow
def test_a_fingerprint_is_taken_as_openssh_prints_it(tmp_path: Path) -> None:
    subprocess.run(["ssh-keygen", "-qt", "ed25519", "-N", "", "-f", tmp_path / "key"], check=True)
    line = subprocess.check_output(["ssh-keygen", "-lf", tmp_path / "key"], text=True).strip()
    digits = sha256(b64decode((tmp_path / "key.pub").read_text().split()[1])).hexdigest()
    for pasted in (line, line.split()[1]):
        assert parse_config(FILES["fingerprint"].replace("VALUE", pasted)).backup.host_fingerprint == digits


def test_only_a_topic_of_ntfys_own_server_is_rewritten() -> None:
    assert clean_alert_address("https://ntfy.sh/Word-1") == clean_alert_address("ntfy.sh/Word-1 ") == "ntfy://Word-1"
    assert clean_alert_address("https://ntfy.sh.test/word") == "https://ntfy.sh.test/word"
