"""The setup that `test_postgres_18.py` shares with other tests."""

from tests.hosts.machines import Founder

DATABASES = ("ams", "fra")


def sql(me: Founder, node: str, query: str) -> str:
    psql = "runuser -u postgres -- psql -h /run/flightmode/postgres ledger -XqAt -vON_ERROR_STOP=1"
    return me.hosts.ssh(node, f"{psql} -f - <<'END'\n{query}\nEND").strip()
