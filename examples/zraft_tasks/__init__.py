"""A backend for `django.tasks`, with its worker. It needs Django 6.

It runs a task again if its worker dies, which django-tasks-db does not. Otherwise prefer that
library, which commits a task together with your rows.

Copy this folder beside your `manage.py`. With these settings, the project gets its database and its
jobs from one cluster:

    INSTALLED_APPS += ["zraft_tasks"]
    DATABASES = {"default": {"ENGINE": "zraft.sqlite.django", "NAME": "shop"}}
    TASKS = {"default": {"BACKEND": "zraft_tasks.backend.Backend"}}

Start any number of workers, on any host:

    python manage.py zraft_worker --concurrency 4

A task and a transaction do not commit together, so enqueue a task after the commit:

    transaction.on_commit(lambda: send_receipt.enqueue(order.pk))

A task runs at least once, so make it safe to repeat. After its last attempt, `zraft queue show` and
`zraft queue retry` find it among the dead jobs. Its result says FAILED, or still RUNNING if that
attempt has killed its worker. For a project's tests, use Django's own `ImmediateBackend`.

The backend takes these `OPTIONS`:

    CLUSTER        its name; by default, that of `zraft.Client()`
    MAX_ATTEMPTS   how often a task is tried, also by workers that are killed: 3
    BACKOFF        the seconds before its second attempt, which then double: 10
    KEEP_RESULTS   the seconds for which a result stays after its last change: 86,400
"""
