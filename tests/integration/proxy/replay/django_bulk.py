"""Django creates rows in one transaction, prints them, and commits after a line of input."""

import json
import sys

import django
from django.conf import settings
from django.db import models, transaction
from django.db.models.functions import Now

one = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "app"}
where = {"HOST": "127.0.0.1", "PORT": sys.argv[1]}
options = {"OPTIONS": {"server_side_binding": sys.argv[2] == "server"}}
settings.configure(DATABASES={"default": one | where | options}, USE_TZ=True, TIME_ZONE="UTC")
django.setup()


class Plain(models.Model):
    """`bulk_create` sends UNNEST."""

    item = models.CharField(max_length=20)
    run = models.BigIntegerField()

    class Meta:
        app_label = "replay"
        db_table = "orders"


class Stamped(models.Model):
    """`bulk_create` sends VALUES, if only some rows have a time."""

    item = models.TextField()
    made = models.DateTimeField(db_default=Now())

    class Meta:
        app_label = "replay"
        db_table = "orders"


with transaction.atomic():
    rows = [
        *Plain.objects.bulk_create(Plain(item=f"it's {n}", run=n) for n in range(300)),
        *Stamped.objects.bulk_create([Stamped(item="a"), Stamped(item="b", made="1999-01-01T00Z")]),
        Stamped.objects.create(item="c"),
    ]
    sys.stdout.write(json.dumps([[row.pk, row.item] for row in rows]) + "\n")
    sys.stdout.flush()
    sys.stdin.readline()
