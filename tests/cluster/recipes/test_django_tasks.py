"""`examples/zraft_tasks` in a Django project, with the settings that its docstring gives."""

import os
import re
import shutil
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from tests.cluster.recipe_fixtures import client, cluster, shared  # noqa: F401

# ruff: noqa: F811
pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

EXAMPLE = Path(__file__).parents[3] / "examples/zraft_tasks"
SETTINGS = """
SECRET_KEY = "test"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes"]
{documented}
TASKS["default"]["OPTIONS"] = dict(MAX_ATTEMPTS=2, BACKOFF=0)
"""
TASKS = """
import os, signal
from django.contrib.auth.models import User
from django.tasks import task

@task
def rename(key, *, name):
    return {"changed": User.objects.filter(pk=key).update(username=name)}

@task
async def say(word):
    print(word)

@task
def divide(number):
    return 1 / number

@task(takes_context=True)
def crash_once(context):
    if context.attempt == 1:
        os.kill(os.getpid(), signal.SIGKILL)
    return context.attempt
"""
SESSION = """
import datetime, subprocess, sys
import django, pytest
django.setup()
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import transaction
from django.tasks.exceptions import TaskResultDoesNotExist
from django.utils import timezone
from django.utils.safestring import mark_safe
from shop import *

def work(*words):
    command = [sys.executable, "-m", "django", "zraft_worker", "--burst", *words]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True)
"""


@pytest.fixture
def run(cluster, client, tmp_path):
    """Give what runs code in the project, and returns the lines that it prints."""

    def run(code):
        words = [sys.executable, "-c", SESSION + textwrap.dedent(code)]
        return subprocess.check_output(words, cwd=tmp_path, env=environ, text=True).splitlines()

    environ = {**os.environ, **cluster.environ, "ZRAFT_CLUSTER": cluster.name}
    environ["DJANGO_SETTINGS_MODULE"] = "settings"
    shutil.copytree(EXAMPLE, tmp_path / EXAMPLE.name)
    documented = re.findall(r"(?m)^    ([A-Z_]+ \+?= .*)", (EXAMPLE / "__init__.py").read_text())
    (tmp_path / "settings.py").write_text(SETTINGS.format(documented="\n".join(documented)))
    (tmp_path / "shop.py").write_text(TASKS)
    yield run
    client.queue("default").purge()
    client.queue("default").purge(dead=True)


def test_a_task_changes_the_database_and_has_a_result(run, client, tmp_path):
    printed = run("""
        call_command("migrate", verbosity=0)
        results = []
        with transaction.atomic():
            user = User.objects.create_user("ada")
            transaction.on_commit(lambda: results.append(rename.enqueue(user.pk, name="grace")))
        result = rename.get_result(results[0].id)
        print(result.status, result.args, result.kwargs)
        work("--concurrency", "2")
        result.refresh()
        print(result.status, result.return_value, User.objects.get().username)
        assert result.enqueued_at <= result.started_at <= result.finished_at <= timezone.now()
        pytest.raises(TaskResultDoesNotExist, rename.get_result, "unknown")
    """)
    assert printed == ["READY [1] {'name': 'grace'}", "SUCCESSFUL {'changed': 1} grace"]
    assert client.queue("default").size() == 0
    assert not (tmp_path / "shop").exists()  # the database is no file


def test_tasks_go_by_priority_and_time(run):
    printed = run("""
        say.enqueue(mark_safe("second"))  # as from a template
        say.using(priority=9).enqueue("first")
        later = say.using(run_after=timezone.now() + datetime.timedelta(days=2)).enqueue("later")
        print(*work().stdout.split())
        later.refresh()
        print(later.status)
    """)
    assert printed == ["first second", "READY"]


def test_a_failed_task_is_tried_again_and_is_then_a_dead_job(run, client):
    printed = run("""
        result = divide.enqueue(0)
        work()
        result.refresh()
        print(result.status, *(error.exception_class.__name__ for error in result.errors))
    """)
    assert printed == ["FAILED ZeroDivisionError ZeroDivisionError"]
    assert "ZeroDivisionError" in client.queue("default").jobs("dead")[0].error


def test_a_task_outlives_its_worker(run, client):
    result_id, killed = run("print(crash_once.enqueue().id); print(work().returncode)")
    assert int(killed) == -signal.SIGKILL
    (claim,) = client.kv.scan("zraft/queue/default/claim/")
    client.kv.revoke(claim.lease)  # instead of waiting until it expires
    assert run(f"work(); print(crash_once.get_result({result_id!r}).return_value)") == ["2"]


def test_a_task_outlives_its_result(run, client):
    (result_id,) = run("print(divide.enqueue(4).id)")
    key = f"django-tasks/{result_id}"
    assert client.kv.entry(key).item.lease
    client.kv.delete(key)
    assert run(f"work(); print(divide.get_result({result_id!r}).return_value)") == ["0.25"]
