"""Which clients may connect to a staging copy, and which database is scrubbed."""

import pytest

from flightmode.errors import RequestWrong
from flightmode.postgres.restore.staging import admitted, chosen


def test_everybody_comes_encrypted_and_with_a_password() -> None:
    found = admitted(
        (
            "local all all scram-sha-256",
            "host all all 10.0.0.0/8 md5",
            'hostssl shop,"my shop" app 10.1.0.0/16 cert',
            "host all old 10.0.0.9/32 reject",
        )
    )
    assert found == [
        "hostssl all all 10.0.0.0/8 scram-sha-256",
        'hostssl shop,"my shop" app 10.1.0.0/16 scram-sha-256',
        "host all old 10.0.0.9/32 reject",
    ]


def test_the_database_to_scrub_is_named_where_there_are_several() -> None:
    assert chosen(["postgres"], None) == "postgres"
    assert chosen(["postgres", "shop"], None) == "shop"
    assert chosen(["postgres", "shop", "wiki"], "wiki") == "wiki"
    with pytest.raises(RequestWrong, match="--database: shop, wiki"):
        chosen(["postgres", "shop", "wiki"], None)
    with pytest.raises(RequestWrong, match="no database 'ship'"):
        chosen(["postgres", "shop"], "ship")
