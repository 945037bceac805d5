"""The guide for Django works as it is written, on three hosts, and then without the first."""

import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from tests.cluster.harness import wait_until
from tests.hosts.network import hosts
from tests.hosts.test_sqlite_guide import ReaderOnHosts, users_in

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

GUIDE = (Path(__file__).parents[2] / "docs/build/django.md").read_text("utf-8")
TESTS = """
from django.core.cache import cache
from django.test import TestCase

class Clearing(TestCase):
    def test_it(self):
        cache.clear()
"""
ROLL_BACK = """
import tasks
from django.db import transaction
with transaction.atomic():
    tasks.sign_up("nobody")
    transaction.set_rollback(True)
"""
CRASH = """
@task
def crash():
    import os
    os._exit(9)
"""
COUNT = """
import os
from django.core.cache import cache
cache.set("n", 0)
print("counting", flush=True)
calls = after = 0
while after < 20:
    after += os.path.exists("off")
    cache.incr("n")
    calls += 1
print("lost:", calls - cache.get("n"))
"""
STATES = "SELECT status FROM django_tasks_database_dbtaskresult ORDER BY enqueued_at"


def test_the_guide_from_top_to_bottom_with_a_host_down(python, tmp_path):
    moving, alerting, undoing = re.split(r"### The alert|## 7\. ", GUIDE)
    with hosts(3, {"PATH": f"{Path(python).parent}:{os.environ['PATH']}"}) as made:
        reader = ReaderOnHosts(tmp_path, made)

        def shell(code):
            return reader.type(f"python manage.py shell -v 0 -c {shlex.quote(code)}", "b")

        reader.type("python -m django startproject project .; python manage.py migrate")
        (reader.directory / "settings.py").symlink_to("project/settings.py")
        reader.add_user("ada", "a")
        reader.follow(moving)
        log = reader.directory / "follow.log"
        wait_until(
            "the first backup",
            lambda: re.search("began the chain", log.read_text()) if log.exists() else None,
            timeout_ms=120_000,
        )
        reader.type("zraft cluster wait --for converged --timeout 50s")
        (reader.directory / "count.py").write_text(COUNT)
        line = f"env -C {reader.directory} python manage.py shell -v 0 -c 'import count'"
        with made[1].running(line, stdout=subprocess.PIPE) as counting:
            assert counting.stdout.readline() == "counting\n"
            made[0].power_off()
            (reader.directory / "off").touch()
            assert counting.communicate(timeout=120)[0] == "lost: 0\n"
        assert reader.type("zraft cluster status --exit-code || echo $?", "b").endswith("\n10\n")
        reader.follow(alerting)
        assert users_in(reader.directory / "restored.sqlite3") == ["ada", "bob"]

        reader.type("zraft sqlite shell shop 'DELETE FROM auth_user' --timeout 50s", "b")
        time = reader.type("zraft sqlite undo shop --limit 1 --field commits.0.time", "b").strip()
        reader.follow(re.sub(r"--at \S+", f"--at {time}", undoing))

        (reader.directory / "tests.py").write_text(TESTS)
        with (reader.directory / "settings.py").open("a") as settings:
            settings.write(re.search(r'(?s)```python\n(CACHES\["pages"\].*?)```', GUIDE)[1])
        shell("from django.core.cache import cache; cache.set('kept', 1, None)")
        assert "Ran 1 test" in reader.type("python manage.py test", "c")
        assert shell("from django.core.cache import cache; print(cache.incr('kept'))") == "2\n"

        # A rollback leaves no task, and a task whose worker has died is not run again.
        with (reader.directory / "tasks.py").open("a") as tasks:
            tasks.write(CRASH)
        shell(f"{ROLL_BACK}tasks.crash.enqueue()")
        worker = "python manage.py db_worker --batch --no-reload"
        reader.type(f"! {worker}; {worker}", "c")
        states = reader.type(f"zraft sqlite shell shop '{STATES}'", "b")
        assert states.split() == ["status", "SUCCESSFUL", "RUNNING"]
