"""`manage.py zraft_worker`: the worker of one queue."""

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import close_old_connections, reset_queries
from django.tasks import task_backends

import zraft


class Command(BaseCommand):
    """Calls `queue.work` with the options of a backend."""

    help = "Run tasks. SIGTERM or Ctrl-C lets the running ones finish; a second releases them."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("queue", nargs="?", default="default", help="one of QUEUES")
        parser.add_argument("--backend", default="default", help="a key of TASKS")
        parser.add_argument("--concurrency", type=int, default=1, help="tasks at once, in threads")
        parser.add_argument("--burst", action="store_true", help="exit when no task is due")

    def handle(self, queue: str, concurrency: int, burst: bool, **options: Any) -> None:
        backend = task_backends[options["backend"]]
        if backend.queues and queue not in backend.queues:
            raise CommandError(f'"{queue}" is not among the QUEUES of this backend')

        def run(job: zraft.Delivery[Any]) -> None:
            reset_queries()  # all this is what Django does around a request
            close_old_connections()
            try:
                backend.run(job)
            finally:
                close_old_connections()

        backend.queue(queue).work(
            run,
            max_attempts=backend.max_attempts,
            backoff=backend.backoff,
            concurrency=concurrency,
            burst=burst,
        )
