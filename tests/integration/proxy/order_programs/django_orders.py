"""Places orders until it is told to end (SIGTERM), whatever happens to the database."""

import os
import signal
import time
from urllib.parse import parse_qs, urlsplit

import django
from django.conf import settings
from django.db import connection, models, transaction
from django.db.utils import OperationalError

ending = False


def end(*_: object) -> None:
    global ending
    ending = True


signal.signal(signal.SIGTERM, end)


url = urlsplit(os.environ["DATABASE_URL"])
settings.configure(
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": url.path[1:],
            "USER": url.username,
            "PASSWORD": url.password,
            "HOST": url.hostname or parse_qs(url.query)["host"][0],
            "PORT": url.port or parse_qs(url.query)["port"][0],
        }
    },
)
django.setup()


class Order(models.Model):
    id = models.BigIntegerField(primary_key=True)

    class Meta:
        app_label = "shop"
        db_table = "django_orders"


class Stock(models.Model):
    pieces = models.IntegerField()

    class Meta:
        app_label = "shop"
        db_table = "django_stock"


def place(order: int) -> None:
    with transaction.atomic():
        Order.objects.create(id=order)
        Stock.objects.update(pieces=models.F("pieces") - 1)


def place_surely(order: int) -> None:
    while True:
        try:
            return place(order)
        except OperationalError as error:
            sqlstate = getattr(error.__cause__, "sqlstate", None)
            if sqlstate == "08007" and Order.objects.filter(id=order).exists():
                return None
            if sqlstate not in ("40001", "08007"):
                raise


with connection.schema_editor() as editor:
    editor.create_model(Order)
    editor.create_model(Stock)
Stock.objects.create(pieces=0)
placed = 0
while not ending:
    place_surely(placed)
    placed += 1
    time.sleep(0.01)
print(placed)
