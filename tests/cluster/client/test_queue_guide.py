"""The samples of the guide to queues run as written, and print what their comments say."""

import asyncio
import os
import re
import shlex
import sqlite3
import subprocess
import sys
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest

import zraft
from tests.cluster.client.test_guides import output_of
from tests.cluster.recipe_fixtures import client, cluster, eventually, shared  # noqa: F401
from tests.support.manual import python_blocks, read

# ruff: noqa: F811
pytestmark = pytest.mark.cluster
GUIDE = read("build/queues.md")


def blocks(*, are_programs):
    found = [block for block in python_blocks(GUIDE, 21) if not block.startswith("#")]
    return [block for block in found if ("__main__" in block) == are_programs]


def stated_output(code):
    lines = re.findall(r"(?m)^ *print\(.*\)  # (.*)$", code)
    assert len(lines) == code.count("print(") > 0
    return lines


@pytest.mark.slow
def test_the_samples(client, capsys):
    code = "".join(blocks(are_programs=False))
    names = {"client": client, "zraft": zraft, "UTC": UTC, "__name__": __name__}
    imported = suppress, dataclass, date, datetime, Decimal, ZoneInfo
    names |= {used.__name__: used for used in imported}
    exec(code, names)
    assert capsys.readouterr().out.splitlines() == stated_output(code)


@pytest.fixture
def files(cluster, tmp_path, monkeypatch):
    """Save the samples that begin with the name of a file."""
    monkeypatch.setenv("ZRAFT_HOME", cluster.environ["ZRAFT_HOME"])
    monkeypatch.setenv("ZRAFT_CLUSTER", cluster.name)
    monkeypatch.chdir(tmp_path)
    for name, code in re.findall(r"(?s)```python\n# (\S+)\n(.*?)```", GUIDE):
        (tmp_path / name).write_text(code)
    return tmp_path


@pytest.mark.slow
def test_the_first_worker(client, files):
    client.queue("mail").put({"to": "ada"})
    words = re.search(r"\$ (zraft queue work .*)", GUIDE)[1].split()
    printed = subprocess.check_output([sys.executable, "-m", *words, "--burst"], text=True)
    assert re.fullmatch(r"sending to ada\n[\d:]{8}  \w{12}  done    attempt 1  \S+\n", printed)


@pytest.mark.slow
def test_the_worker_as_a_script(files):
    def rows():
        with suppress(sqlite3.OperationalError), closing(sqlite3.connect("archive.db")) as archive:
            return archive.execute("SELECT keys FROM counts").fetchone()

    with subprocess.Popen([sys.executable, "worker.py"]) as worker:
        try:
            assert eventually("the job has run", rows) == (0,)
        finally:
            worker.terminate()
    assert worker.returncode == 0


@pytest.mark.thorough
def test_a_script_of_bursts_ends_at_a_signal(client, files):
    stop = "import signal\ndef send_mail(job): signal.raise_signal(signal.SIGTERM)"
    (files / "tasks.py").write_text(stop)
    queues = client.queue("mail"), client.queue("newsletters")
    for queue in queues:
        queue.put("stop")
    subprocess.run([sys.executable, "nightly.py"], check=True)
    assert [queue.purge() for queue in queues] == [0, 1]


def work_as_the_guide_says(function):
    """Run the guide's command for a handler, as a burst; return what it prints."""
    command = re.search(rf"\$ (.*zraft queue work \S+ {function} .*)", GUIDE)[1]
    words = command.replace("zraft", f"{shlex.quote(sys.executable)} -m zraft")
    return subprocess.check_output(f"{words} --burst", shell=True, text=True)


DJANGO_SETTINGS = """
SECRET_KEY = "test"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}}
EMAIL_BACKEND = "mysite.mail.Backend"
"""
DJANGO_MAIL = """
from django.core.mail.backends.base import BaseEmailBackend
from django.db import connection

class Backend(BaseEmailBackend):
    def send_messages(self, messages):
        print("mail to", *messages[0].to)
        connection.connection.close()  # as if the server had dropped it
"""
DJANGO_REQUESTS = """
import django
django.setup()
import views
from django.core.management import call_command
from django.db import transaction
from django.test import RequestFactory

call_command("migrate", verbosity=0)
for name in "ada", "rolled-back", "grace":
    with transaction.atomic():
        views.sign_up(RequestFactory().post("/", {"name": name, "email": f"{name}@example.org"}))
        transaction.set_rollback(name == "rolled-back")
"""


@pytest.mark.thorough
def test_the_recipe_for_django(client, files):
    (site := files / "mysite").mkdir()
    (site / "settings.py").write_text(DJANGO_SETTINGS)
    (site / "mail.py").write_text(DJANGO_MAIL)
    environ = os.environ | {"DJANGO_SETTINGS_MODULE": "mysite.settings"}
    subprocess.run([sys.executable, "-c", DJANGO_REQUESTS], env=environ, check=True)
    assert client.queue("welcomes").size() == 2
    printed = work_as_the_guide_says("jobs:welcome")
    assert re.findall(r"mail to (\w+)", printed) == ["ada", "grace"]
    assert client.queue("welcomes").size() == 0


FLASK_SHOP = """
import os, threading, flask, flask_sqlalchemy

app = flask.Flask(__name__)
app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{os.getcwd()}/shop.db"
db = flask_sqlalchemy.SQLAlchemy(app)
together = threading.Barrier(2, timeout=60)

class User(db.Model):
    id = db.Column(db.Integer, primary_key=True)
    name = db.Column(db.String)

    def welcome(self):
        is_ada = self.name == "ada"
        together.wait()
        if is_ada:
            self.name = "welcome, ada"
        together.wait()
        if not is_ada:
            db.session.rollback()
        together.wait()

app.app_context().push()
db.create_all()
"""
FLASK_REQUESTS = """
from signups import app

for name in "ada", "grace":
    assert app.test_client().post("/users", data={"name": name}).status_code == 201
"""


@pytest.mark.thorough
def test_the_recipe_for_flask_gives_each_job_its_session(client, files):
    (files / "shop.py").write_text(FLASK_SHOP)
    subprocess.run([sys.executable, "-c", FLASK_REQUESTS], check=True)
    assert work_as_the_guide_says("signups:welcome").count(" done ") == 2
    with closing(sqlite3.connect("shop.db")) as shop:
        assert shop.execute("SELECT name FROM user").fetchall() == [("welcome, ada",), ("grace",)]


@pytest.mark.slow
def test_the_periodic_job_of_several_web_workers(files):
    from fastapi import FastAPI

    async def serve():
        jobs = asyncio.Queue()
        names = {used.__name__: used for used in (asynccontextmanager, zraft, FastAPI)}
        exec((files / "app.py").read_text(), names := names | {"clean_up": jobs.put})
        async with names["lifespan"](None), names["lifespan"](None):
            first = await jobs.get()
        assert first.value == "sessions"
        assert jobs.empty() or jobs.get_nowait().due > first.due

    asyncio.run(serve())


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["Accounts", "Users"])
def test_the_programs_with_a_database(tmp_path, name):
    (code,) = [block for block in blocks(are_programs=True) if f"class {name}(" in block]
    assert output_of(code, tmp_path).splitlines() == stated_output(code)
