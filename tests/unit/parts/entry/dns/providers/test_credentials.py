"""The secret `dns`, as people paste it."""

import pytest
from lexicon._private.discovery import find_providers

from flightmode.errors import DnsSettingsInvalid
from flightmode.parts.entry.dns.providers.credentials import (
    TsigKey,
    check_credentials,
    check_provider,
    mask_secrets,
    parse_options,
    parse_token,
    parse_tsig_key,
)

BASE64 = "c2VjcmV0Lz8/Pw=="
SHORT = f"hmac-sha256:my-key:{BASE64}"
BIND = f'key "my-key" {{\n\talgorithm hmac-sha256;\n\tsecret "{BASE64}";\n}};\n'
KNOT = f"key:\n  - id: my-key\n    algorithm: hmac-sha256\n    secret: {BASE64}\n"


def as_saved(text: str) -> list[str]:
    return [text, f"\ufeff{text}\r\n".replace("\n", " \r\n"), f"\n  {text}\n\n"]


@pytest.mark.parametrize(
    "text",
    [SHORT, f'"{SHORT}"', f"# {SHORT}", BIND, " ".join(BIND.split()), KNOT, f"# {SHORT}\n{KNOT}"],
)
def test_a_tsig_key_is_read_in_each_form(text: str) -> None:
    for each in as_saved(text):
        assert parse_tsig_key(each) == TsigKey("hmac-sha256", "my-key", b"secret/???")


@pytest.mark.parametrize("name", ["secret", "algorithm", "key", "top-secret.example.org."])
def test_the_name_of_a_key_may_be_a_keyword(name: str) -> None:
    for text in (SHORT, BIND, KNOT):
        assert parse_tsig_key(text.replace("my-key", name)).name == name


@pytest.mark.parametrize(
    "text",
    [
        "a-token==",
        "'a-token=='",
        "Bearer a-token==",
        "auth_token=a-token==",
        '# from the console\nexport LEXICON_LINODE_AUTH_TOKEN="a-token=="',
        "--auth-token = a-token==",
    ],
)
def test_a_token_is_read_in_each_form(text: str) -> None:
    assert {parse_token("linode", each) for each in as_saved(text)} == {"a-token=="}


def test_a_credentials_file_of_aws_works_for_route53() -> None:
    text = "[default]\naws_access_key_id = AKIA\naws_secret_access_key = a/b+c"
    assert parse_options("route53", text) == {
        "auth_access_key": "AKIA",
        "auth_access_secret": "a/b+c",
    }


@pytest.mark.parametrize(
    ("provider", "text", "words"),
    [
        ("cloudflare", " \n# nothing", "is empty"),
        ("cloudflare", "hidden\nhidden", "line 1 is neither"),
        ("cloudflare", "hidden hidden", "one word"),
        ("cloudflare", "hiddené", "one word"),
        ("cloudflare", "auth_token=", "no usable value"),
        ("cloudflare", "hidden=hidden", "must hold the API token"),
        ("cloudflare", "auth_token=a\nauth_token=hidden", "again in line 2"),
        ("linode", "auth_token=a\nhidden=hidden", "these keys for linode: auth_token"),
        ("digitalocean", "auth_token=a\nhidden=hidden", "these keys for digitalocean: auth_token"),
        ("hetzner", "hidden" + "x" * 26, "old DNS API"),
        ("ovh", "hidden", "auth_application_key"),
        ("Cloudflare", "hidden", 'write "cloudflare"'),
        ("auto", "hidden", "is not supported"),
        ("valuedomain", "hidden", "could change your other records"),
        ("softlayer", "hidden", "needs a library"),
        ("rfc2136", "hidden", "must hold one TSIG key"),
        ("rfc2136", BIND + BIND, "must hold one TSIG key"),
        ("rfc2136", "hidden:name:YWJj", "hmac-sha256"),
        ("rfc2136", "hmac-sha256:hidden..:YWJj", "not a DNS name"),
        ("rfc2136", "hmac-sha256:name:hidden", "not valid base64"),
        ("rfc2136", "hmac-sha256:name:", "not valid base64"),
    ],
)
def test_a_mistake_is_named_without_quoting_the_secret(provider: str, text: str, words: str) -> None:
    with pytest.raises(DnsSettingsInvalid, match=words) as wrong:
        check_credentials(provider, text)
    assert "hidden" not in wrong.value.message


def test_route53_never_falls_back_to_the_credentials_of_the_machine() -> None:
    with pytest.raises(DnsSettingsInvalid, match="needs two lines"):
        parse_options("route53", "auth_access_key=AKIA")


def test_good_credentials_pass() -> None:
    check_credentials("rfc2136", BIND)
    check_credentials("hetzner", "x" * 64)
    check_credentials("porkbun", "auth_key=a\nauth_secret=b")


@pytest.mark.slow
def test_only_the_known_providers_of_the_library_are_refused() -> None:
    refused = set()
    for name in find_providers():
        try:
            check_provider(name)
        except DnsSettingsInvalid:
            refused.add(name)
    assert refused == {
        *("auto", "ddns", "duckdns", "localzone"),
        *("flexibleengine", "godaddy", "joker", "namecheap", "online", "sakuracloud", "valuedomain"),
        *("gransy", "oci", "qcloud", "softlayer"),
    }


def test_words_of_a_provider_lose_the_secret_and_control_characters() -> None:
    said = "bad\n\x1b key a/b+cdef at ?k=a%2Fb%2Bcdef, true" + " long" * 99
    assert mask_secrets(said, ["a/b+cdef", "true"]).startswith("bad key *** at ?k=***, true long")
    assert len(mask_secrets(said, [])) == 200
