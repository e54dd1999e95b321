"""django-redis. A job stores two values in a transaction, and increments one of them with a script."""

from django.conf import settings
from django.core.cache import cache

import workload

settings.configure(CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": "redis://localhost/1"}})


def submit(number):
    cache.set_many({f"value{number}": number, f"count{number}": 0}, timeout=3600)
    cache.incr(f"count{number}")


def is_stored(number):
    return list(cache.get_many([f"value{number}", f"count{number}"]).values()) == [number, 1]


workload.produce(submit, is_stored)
