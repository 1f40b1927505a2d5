"""psycopg 2 at its defaults; Debian's, with Debian's Python."""

import io
import sys

import psycopg2
from rounds import CLIENTS, wait


def visit(client, number):
    with client.cursor() as cursor:
        cursor.execute("SELECT set_config('app.client', %s, false)", [str(number)])
        cursor.execute("SELECT %s::mood, %s + 1", ["happy", number])
        assert cursor.fetchone() == ("happy", number + 1)
        cursor.copy_from(io.StringIO(f"psycopg2\t{number}\n"), "seen")
    client.commit()
    with client.cursor("some", withhold=True) as cursor:
        cursor.itersize = 10
        cursor.execute("SELECT generate_series(1, 50)")
        client.commit()
        assert len(list(cursor)) == 50
    client.commit()
    with client, client.cursor() as cursor:
        cursor.execute("INSERT INTO seen VALUES ('psycopg2', %s)", [number])
    with client.cursor() as cursor:
        try:
            cursor.execute("SELECT 1 / 0")
        except psycopg2.errors.DivisionByZero:
            client.rollback()
        cursor.execute("SELECT current_setting('app.client')")
        assert cursor.fetchone() == (str(number),)
    client.commit()


address = f"host=127.0.0.1 port={sys.argv[1]} user=postgres dbname=postgres"
clients = [psycopg2.connect(address) for _ in range(CLIENTS)]
for client in clients:
    client.set_session(isolation_level="REPEATABLE READ")
for _ in range(2):
    for number, client in enumerate(clients):
        visit(client, number)
wait()
