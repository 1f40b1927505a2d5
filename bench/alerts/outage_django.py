"""A busy Django site with ordinary errors.  It reads its connection string from standard input.

Four workers call its views.  Each request gets a new connection, as is Django's default.
Beside them, a forgotten job has a wrong password, and somebody makes typos in psql.
"""

import logging
import os
import random
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import django
from django.conf import settings
from django.db import DatabaseError, connection, models, transaction
from django.http import HttpResponse
from django.test import RequestFactory
from django.urls import path, resolve
from psycopg.conninfo import conninfo_to_dict

WORKERS = 4
UNTIL_S = time.monotonic() + float(sys.argv[1])
WHERE = {key: str(value) for key, value in conninfo_to_dict(sys.stdin.read()).items()}
DATABASE = {key.upper().removeprefix("DB"): value for key, value in WHERE.items()}
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **DATABASE}},
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["testserver"],
    SECRET_KEY="benchmark",
)
django.setup()
logging.disable()


class Account(models.Model):
    name = models.CharField(max_length=20, unique=True)
    credit = models.IntegerField(default=0)

    class Meta:
        app_label = "shop"


def browse(_):
    for _ in range(4):
        list(Account.objects.filter(id__gte=random.randint(1, 50))[:5])
    return HttpResponse()


def sign_up(_):
    """One name in five is taken, and one in twenty is too long."""
    name = random.choices([f"n{random.getrandbits(48)}", "n1", "n" * 30], [15, 4, 1])[0]
    Account.objects.create(name=name)
    return HttpResponse()


def transfer(_):
    """Two transfers in opposite directions deadlock."""
    with transaction.atomic():
        for each in random.sample([1, 2], 2):
            Account.objects.filter(id=each).update(credit=models.F("credit") + 1)
            time.sleep(0.03)
    return HttpResponse()


def search(_):
    """One visitor in five types a word or a huge number where a small number belongs."""
    typed = random.choices(["7", "seven", "9" * 12], [8, 1, 1])[0]
    list(Account.objects.raw("SELECT * FROM shop_account WHERE id = %s::int", [typed]))
    return HttpResponse()


VIEWS = {browse: 70, sign_up: 15, transfer: 5, search: 10}
urlpatterns = [path(view.__name__, view) for view in VIEWS]


def worker():
    got, browser = Counter(), RequestFactory()
    while time.monotonic() < UNTIL_S:
        (view,) = random.choices(list(VIEWS), list(VIEWS.values()))
        try:
            request = browser.get(f"/{view.__name__}")
            got[f"HTTP {resolve(request.path).func(request).status_code}"] += 1
        except DatabaseError as error:
            got[type(error.__cause__).__name__] += 1
        connection.close()
        time.sleep(random.uniform(0, 0.4))
    return got


def psql(what, password, statements, every_s):
    got = Counter()
    login = [f"--{key}={WHERE[key]}" for key in ("host", "port", "dbname", "user")]
    while time.monotonic() < UNTIL_S:
        argv = ["psql", "-X", *login, "-c", random.choice(statements)]
        env = os.environ | {"PGPASSWORD": password}
        got[what] += subprocess.run(argv, env=env, capture_output=True, check=False).returncode > 0
        time.sleep(every_s)
    return got


with connection.schema_editor() as editor:
    editor.create_model(Account)
Account.objects.bulk_create(Account(name=f"n{number}") for number in range(50))
TYPOS = ["SELCT 1", "TABLE acount", "SELECT nme FROM shop_account"]
with ThreadPoolExecutor(WORKERS + 2) as pool:
    jobs = [pool.submit(worker) for _ in range(WORKERS)]
    jobs.append(pool.submit(psql, "wrong password", "outdated", ["SELECT 1"], 2))
    jobs.append(pool.submit(psql, "typo in psql", WHERE["password"], TYPOS, 10))
print(dict(sum((job.result() for job in jobs), Counter())), f"{time.process_time():.0f} s of CPU")
