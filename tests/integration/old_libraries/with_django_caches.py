"""django-redis and Django's own backend store, count and clear."""

import os

from django.conf import settings
from django.core.cache import caches

BACKENDS = {"default": "django_redis.cache.RedisCache", "own": "django.core.cache.backends.redis.RedisCache"}
settings.configure(CACHES={name: {"BACKEND": each, "LOCATION": os.environ["URL"]} for name, each in BACKENDS.items()})
for cache in caches.all():
    cache.set_many({"a": 1, "b": 2})
    assert (cache.incr("a"), cache.touch("b"), cache.add("b", 3)) == (2, True, False)
    cache.clear()
    assert cache.get_many(["a", "b"]) == {}
with caches["default"].lock("lock"):
    caches["default"].delete_pattern("a*")
os.mkdir("done")
