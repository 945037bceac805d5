"""The shop on one database. Run as a program, this is the process of one contender.

Each needs its own, because a process has only one set of Django's settings.
"""

import io
import json
import sys
from contextlib import closing, nullcontext
from http import HTTPStatus
from importlib import import_module
from itertools import count
from unittest import mock
from urllib.parse import urlencode

import sqlalchemy
from django.conf import settings
from django.contrib.auth import get_user_model
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.test import Client

import zraft.sqlite
from scripts.benchmarks.helper import say, say_ready
from scripts.benchmarks.sqlite.shop import mapped
from scripts.benchmarks.sqlite.shop.settings import SETTINGS
from scripts.benchmarks.sqlite.timing import median_ms

CACHED_READS = "zraft.sqlite.django.middleware.cached_reads"
CSRF_TOKEN = "a" * 32


class Site:
    """Django and SQLAlchemy on the same tables, and their loads."""

    def __init__(self, database, url, caches_reads):
        middleware = ([CACHED_READS] if caches_reads else []) + SETTINGS["MIDDLEWARE"]
        changes = {"MIDDLEWARE": middleware, "DATABASES": {"default": database}}
        settings.configure(**SETTINGS | changes)
        self._application = get_wsgi_application()
        self._engine = sqlalchemy.create_engine(url)
        self._block = zraft.sqlite.cached_reads if caches_reads else nullcontext
        self._saves = count()
        create_tables()
        self._cookies = f"sessionid={log_in()}; csrftoken={CSRF_TOKEN}"

    def measure(self, load, keeps_connection, seconds):
        """Return the time of a load in ms, and how many queries and requests it makes."""
        connection.close()  # only a new connection looks at the setting
        connection.settings_dict["CONN_MAX_AGE"] = None if keeps_connection else 0
        call = getattr(self, load)
        call()  # opens a kept connection, and fills the caches
        queries, requests = self._count(call)
        return median_ms(call, seconds), queries, requests

    def _count(self, call):
        """Count in a call of its own, so that no time includes the counting."""
        django = mock.Mock(side_effect=lambda execute, *arguments: execute(*arguments))
        alchemy = mock.Mock()
        watched = self._engine.execution_options()  # shares the pool, but not the listeners
        sqlalchemy.event.listen(watched, "before_cursor_execute", alchemy)
        send = mock.create_autospec(zraft.Client.call, side_effect=zraft.Client.call)
        with (
            connection.execute_wrapper(django),
            mock.patch.object(self, "_engine", watched),
            mock.patch.object(zraft.Client, "call", send),
        ):
            call()
        return django.call_count + alchemy.call_count, send.call_count

    def list_books(self):
        assert self._get("/books/").count(b"<li>") == 20

    def list_in_admin(self):
        assert self._get("/admin/shop/book/").count(b"field-tagged") == 40

    def list_with_sqlalchemy(self):
        with self._block():
            assert len(mapped.list_books(self._engine)) == 20

    def show_book(self):
        assert self._get("/books/7/")

    def save_in_admin(self):
        form = {"name": f"Saved {next(self._saves)}", "csrfmiddlewaretoken": CSRF_TOKEN}
        location = self._send("POST", "/admin/shop/author/3/change/", form).get("Location")
        assert location == "/admin/shop/author/", location

    def _get(self, path):
        response = self._send("GET", path, {})
        assert response.status_code == HTTPStatus.OK, response
        return response.content

    def _send(self, method, path, form):
        """Call the application as a server would. Django's test client never reconnects."""
        body = urlencode(form).encode()
        environ = {
            "REQUEST_METHOD": method,
            "PATH_INFO": path,
            "SERVER_NAME": "localhost",
            "SERVER_PORT": "80",
            "HTTP_COOKIE": self._cookies,
            "CONTENT_TYPE": "application/x-www-form-urlencoded",
            "CONTENT_LENGTH": str(len(body)),
            "wsgi.input": io.BytesIO(body),
            "wsgi.url_scheme": "http",
        }
        with closing(self._application(environ, lambda *_: None)) as response:
            return response


def create_tables():
    call_command("migrate", run_syncdb=True, verbosity=0)
    import_module("scripts.benchmarks.sqlite.shop.models").fill()  # models need the settings first
    if connection.vendor == "postgresql":  # or its plans would change when autovacuum gets to it
        connection.cursor().execute("ANALYZE")


def log_in():
    """Return the key of an administrator's session."""
    browser = Client()
    browser.force_login(get_user_model().objects.create_superuser("admin"))
    return browser.session.session_key


if __name__ == "__main__":
    site = Site(*json.loads(sys.argv[1]))
    say_ready()
    while line := sys.stdin.readline():
        say(json.dumps(site.measure(*json.loads(line))))
