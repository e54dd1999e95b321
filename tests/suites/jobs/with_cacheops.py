"""django-cacheops. A job caches a row and then changes it. If the invalidation is lost, the cache keeps the old row."""

import django
from django.conf import settings
from django.db import connection, models

import workload

settings.configure(
    INSTALLED_APPS=["cacheops", "workload"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    CACHEOPS_REDIS="redis://localhost/2",
    CACHEOPS={"workload.*": {"ops": "all", "timeout": 3600}},
)
django.setup()


class Row(models.Model):
    id = models.IntegerField(primary_key=True)
    is_changed = models.BooleanField(default=False)

    class Meta:
        app_label = "workload"


def is_changed(number):
    return Row.objects.get(id=number).is_changed


def submit(number):
    Row.objects.create(id=number)
    row = Row.objects.get(id=number)
    # `update` invalidates nothing, whereas `save` does.
    Row.objects.filter(id=number).update(is_changed=True)
    assert not is_changed(number), "the cached row is lost"
    row.is_changed = True
    row.save()


with connection.schema_editor() as editor:
    editor.create_model(Row)
workload.produce(submit, is_changed)
