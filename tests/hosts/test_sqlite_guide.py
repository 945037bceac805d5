"""The guide to `zraft.sqlite` works as it is written: a Django project moves to three hosts."""

import os
import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.cluster.machines import CODE
from tests.cluster.reader import Reader
from tests.hosts.network import hosts
from tests.support.manual import python_blocks, section

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

GUIDE = section("build/sqlite.md", "Move a project to three hosts", subsections=True)
ADD_USER = "from django.contrib.auth.models import User; User.objects.create(username={!r})"
COUNT = """
import sqlalchemy, zraft.sqlite
engine = sqlalchemy.create_engine("sqlite+zraft:///shop")
for run in (zraft.sqlite.connect("shop").execute, engine.connect().exec_driver_sql):
    print(*run("SELECT count(*) FROM auth_user").fetchone())
"""
VISIT = """
import os, zraft.sqlite
db = zraft.sqlite.connect("shop", timeout=20, isolation_level=None)
db.execute("CREATE TABLE visits (number)")
print("committing", flush=True)
committed = 0
while not os.path.exists("restarted"):
    committed += db.execute("INSERT INTO visits VALUES (?)", [committed]).rowcount
print("missing rows:", committed - db.execute("SELECT count(*) FROM visits").fetchone()[0])
db.execute("DROP TABLE visits")
"""


class ReaderOnHosts(Reader):
    """Types each command on the host of its prompt. The hosts share the project's directory."""

    def __init__(self, base, made):
        super().__init__(base)
        self.hosts = {host.name: host for host in made}

    def type(self, command, terminal="a"):
        line = f"cd {self.directory}; exec 2>&1; {command.replace('zr1:…', self._join_code)}"
        printed = self.hosts[terminal].run(f"bash -ec {shlex.quote(line)}", timeout_s=120)
        sys.stderr.write(f"{terminal}$ {command}\n{printed}")  # shown after a failure
        if code := CODE.search(printed):
            self._join_code = code[0]
        return printed

    def add_user(self, name, terminal):
        self.type(f"python manage.py shell -c {shlex.quote(ADD_USER.format(name))}", terminal)


def users_in(path):
    with closing(sqlite3.connect(path)) as db:
        return [name for (name,) in db.execute("SELECT username FROM auth_user ORDER BY id")]


def test_the_guide_from_top_to_bottom_and_then_without_a_host(tmp_path):
    to_import, from_setting = GUIDE.split("## 4. ")
    (django,) = python_blocks(from_setting, 1)
    with hosts(3, {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}) as made:
        reader = ReaderOnHosts(tmp_path, made)
        reader.type("python -m django startproject project .; python manage.py migrate")
        reader.add_user("ada", "a")
        reader.follow(to_import)
        with (reader.directory / "project/settings.py").open("a") as settings:
            settings.write(django)
        reader.add_user("bob", "b")
        to_kill, from_kill = from_setting.split("## 6. ")
        reader.follow(to_kill)
        (reader.directory / "visit.py").write_text(VISIT)
        line = f"env -C {reader.directory} python visit.py"
        with made[1].running(line, stdout=subprocess.PIPE) as visiting:
            assert visiting.stdout.readline() == "committing\n"
            to_export, exporting = from_kill.split("## 7. ")
            reader.follow(to_export)
            (reader.directory / "restarted").touch()
            assert visiting.communicate(timeout=120)[0] == "missing rows: 0\n"
        reader.follow(exporting)

        reader.type("zraft cluster wait --for converged --timeout 50s")
        made[0].power_off()
        reader.type("zraft sqlite shell shop 'SELECT * FROM auth_user' --timeout 50s", "b")
        reader.add_user("eve", "c")
        (reader.directory / "count.py").write_text(COUNT)
        assert reader.type("python count.py", "b") == "3\n3\n"
    assert users_in(reader.directory / "db.sqlite3") == ["ada"]
    assert users_in(reader.directory / "copy.sqlite3") == ["ada", "bob"]
