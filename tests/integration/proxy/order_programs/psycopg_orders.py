"""Places orders until it is told to end (SIGTERM), whatever happens to the database."""

import os
import signal
import time

import psycopg
from psycopg.errors import SerializationFailure, TransactionResolutionUnknown

ending = False


def end(*_: object) -> None:
    global ending
    ending = True


signal.signal(signal.SIGTERM, end)


def place(shop: psycopg.Connection, order: int) -> None:
    with shop.transaction():
        shop.execute("INSERT INTO psycopg_orders (id) VALUES (%s)", [order])
        shop.execute("UPDATE psycopg_stock SET pieces = pieces - 1")


def is_placed(shop: psycopg.Connection, order: int) -> bool:
    found = shop.execute("SELECT 1 FROM psycopg_orders WHERE id = %s", [order])
    return found.fetchone() is not None


def place_surely(shop: psycopg.Connection, order: int) -> None:
    while True:
        try:
            return place(shop, order)
        except SerializationFailure:
            continue  # Rolled back by a failover.
        except TransactionResolutionUnknown:
            if is_placed(shop, order):
                return None


with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as shop:
    shop.execute("CREATE TABLE psycopg_orders (id bigint PRIMARY KEY)")
    shop.execute("CREATE TABLE psycopg_stock AS SELECT 0 AS pieces")
    placed = 0
    while not ending:
        place_surely(shop, placed)
        placed += 1
        time.sleep(0.01)
print(placed)
