"""What an import does in a command, and what zraft says of all that it cannot apply to nodes."""

import contextlib
import json
import re
import shutil
import sqlite3
import subprocess
import sys

import psutil
import pytest

from tests.cluster.harness import wait_until
from tests.cluster.supervised import NAME, home
from tests.support.accounts import make_environment
from tests.support.processes import with_variable
from tests.support.shops import WORKER, ShopProject, source
from zraft.cluster.connect.supervisors.launch import wait_for_end
from zraft.topology.paths import read_cluster_file

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

UP = "cluster up -n 1 --object shop:Shop"
FEE = 'int(os.environ.get("SHOP_FEE", 0))'
LOAD_DOTENV = """\
import os
from pathlib import Path
if (file := {path}).is_file():
    os.environ.setdefault(*file.read_text().split("="))
"""
BESIDE_THE_MODULE = source(LOAD_DOTENV.format(path='Path(__file__).with_name(".env")'), FEE)
IN_MEMORY = f"""\
import os, zraft
FEE = {FEE}
class Till(zraft.Replicated):
    total: int = 0
    @zraft.command
    def sell(self) -> int:
        self.total += FEE
        return self.total
"""
LAZY_PACKAGE = """\
def __getattr__(name):
    if name != "Id":
        raise AttributeError(name)
    from kinds.late import Id
    return Id
"""
# The thread wins its race with the build in a node, and loses it elsewhere.
THREAD_IMPORTS = """\
import sys, threading
thread = threading.Timer(0 if "--dir" in sys.argv else 600, __import__, ["plugin"])
thread.start()
if "--dir" in sys.argv:
    thread.join()
"""


@pytest.fixture
def project():
    with home() as place:
        yield ShopProject(place)


def test_a_deploy_applies_an_edited_dotenv_also_after_a_restore(project):
    project.write("shop.py", BESIDE_THE_MODULE)
    project.write(".env", "SHOP_FEE=1")
    for fee, start in enumerate([UP, "backup restore saved.zbak -n 1 --yes"], 2):
        assert "importing your classes" not in project.run(start)
        assert "SHOP_FEE" not in [*psutil.Process(project.place.supervisor_pid()).environ()]
        project.write(".env", f"SHOP_FEE={fee}")
        project.run("cluster deploy")
        assert project.call("sell") == fee
        if start == UP:
            project.run("backup save saved.zbak")
            project.run("cluster down --purge --yes")


@pytest.mark.parametrize("path", ['Path(".env")', 'Path.cwd() / ".env"'])
def test_a_relative_file_is_refused_in_new_code_but_an_existing_cluster_starts(project, path):
    project.write("shop.py", source(LOAD_DOTENV.format(path=path), FEE))
    project.run(UP)
    project.write(".env", "SHOP_FEE=7")
    missed = f"they do not read {project.directory}/.env"
    assert missed in project.run("cluster deploy", exits=78)
    project.write("till.py", IN_MEMORY)
    assert missed in project.run("cluster up --object till:Till", exits=78)
    project.run("cluster restart")
    project.run("backup save saved.zbak")
    project.run("cluster down")
    printed = project.run(UP)
    assert "sets SHOP_FEE here" in printed
    assert missed in printed
    assert project.call("sell") == 7

    project.run("cluster down --purge --yes")
    assert missed in project.run(UP, exits=78)
    with contextlib.closing(sqlite3.connect(project.directory / "old.sqlite")) as old:
        old.execute("CREATE TABLE sales (fee INT)")
    assert missed in project.run("backup restore old.sqlite --object shop:Shop --yes", exits=78)
    assert missed in project.run("backup restore saved.zbak -n 1 --yes")


def test_a_directory_that_this_user_has_never_started_keeps_its_classes_and_settings(project):
    data = project.directory / "data"
    project.write("shop.py", source(LOAD_DOTENV.format(path='Path(".env")'), FEE))
    project.run(f"{UP} --dir {data} --no-faults")
    project.run("cluster down")
    (project.place.state / NAME).unlink()
    project.write(".env", "SHOP_FEE=7")
    printed = project.run(f"{UP} --dir {data}", ZRAFT_STORE_MAX_TXN_OPERATIONS="256")
    assert "they do not read" in printed
    assert "store.max_txn_operations" in printed
    assert read_cluster_file(data).settings["testing"]["faults"] == "refused"


def test_a_program_cannot_start_a_class_without_its_settings_file(project):
    start = "if __name__ == '__main__':\n    zraft.start(objects=[Shop], nodes=1).up()"
    project.write("shop.py", source(LOAD_DOTENV.format(path='Path(".env")'), FEE, ending=start))
    project.write(".env", "SHOP_FEE=7")
    done = subprocess.run(
        [sys.executable, "shop.py"],
        cwd=project.directory,
        env=project.environ,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1
    assert "looks for .env in the working directory" in done.stderr


def test_a_variable_that_is_read_before_it_is_loaded_has_its_default_as_in_any_program(project):
    prelude = "import os\nEARLY = int(os.getenv('SHOP_FEE', 3))\nos.environ['SHOP_FEE'] = '7'"
    project.write("shop.py", source(prelude, "EARLY"))
    project.run(UP)
    assert project.call("sell") == 3


def test_no_command_or_check_leaves_a_pool_of_processes_behind(project):
    project.write("till.py", IN_MEMORY)
    project.run("cluster up -n 1 --object till:Till")
    pool = "import concurrent.futures as f\nPOOL = f.ProcessPoolExecutor(1)\nPOOL.submit(abs, 1)"
    project.write("till.py", f"{IN_MEMORY}\n{pool}.result()\n")
    project.run("cluster up --object till:Till")
    project.run("cluster deploy --check")
    project.run("cluster down")
    wait_until(
        "no process is left",
        lambda: not with_variable("ZRAFT_HOME", str(project.place.state)) or None,
        timeout_ms=30_000,
    )


def test_a_start_that_fails_for_a_relative_file_says_so(project):
    project.write("shop.py", source("", 'int(open("fee.txt").read())'))
    project.write("fee.txt", "7")
    assert "looks for fee.txt in the working directory" in project.run(UP, exits=78)


def test_the_advice_for_a_changed_variable_works_also_after_a_crash(project):
    project.write("shop.py", source("import os", FEE))
    project.run(UP, SHOP_FEE="1")
    printed = project.run("cluster deploy", SHOP_FEE="5")
    assert f"loaded from {project.directory}\n" in printed
    assert "a variable that their supervisor has wins" in printed
    assert "neither this command's environment variables nor a switched symlink" in printed
    project.run("cluster down")
    project.write("till.py", IN_MEMORY)
    project.run("cluster up --object till:Till", SHOP_FEE="1")
    assert project.run("call Till.sell") == "1\n"
    project.run("cluster down --now")
    assert "up with its old value" in project.run("cluster up", exits=78, SHOP_FEE="5")
    for fee in "15":
        project.run("cluster down")
        project.run("cluster up", SHOP_FEE=fee)
    assert project.run("call Till.sell") == "6\n"


def test_a_move_to_another_environment_keeps_the_variables_that_its_shell_lacks(project):
    project.write("shop.py", source("import os", f'{FEE} + int(os.getenv("SHOP_TAX", 0))'))
    project.run(UP, SHOP_FEE="7", SHOP_TAX="10")
    project.python = make_environment(project.place.base / "new")
    assert "keep the old ones that it lacks" in project.run("cluster deploy", SHOP_TAX="20")
    assert project.call("sell") == 27
    project.python = sys.executable
    project.run("cluster up")
    project.run("cluster restart --all-at-once")
    assert project.call("sell") == 27


@pytest.mark.parametrize("line", ["node restart n1", "cluster restart", "cluster deploy"])
def test_a_command_says_so_if_it_gives_a_new_supervisor_its_variables(project, line):
    said = "this command starts one"
    project.write("shop.py", source("import os", FEE))
    project.run(UP, SHOP_FEE="7")
    assert said not in project.run(line)
    supervisor = psutil.Process(project.place.supervisor_pid())
    supervisor.kill()
    wait_for_end(supervisor.pid, 30_000)
    assert said in project.run(line, SHOP_FEE="8")
    assert project.call("sell") == 8


def test_with_json_that_warning_does_not_precede_an_error(project):
    project.write("shop.py", source())
    project.run(UP)
    project.run("cluster down")
    project.write("shop.py", "raise ValueError")
    printed = project.run("node start n1 --json", exits=78)
    documents = [json.loads(line) for line in printed.splitlines()]
    assert "this command starts one" in documents[-1]["error"]["why"]


def test_host_install_says_that_the_service_lacks_the_variables(project):
    project.write("shop.py", source("import os", FEE))
    project.run(UP, SHOP_FEE="7")
    printed = project.run("host install --print", SHOP_FEE="7")
    assert "systemctl --user edit zraft-t" in printed
    assert "SHOP_FEE" not in printed


def test_the_advice_for_an_environment_that_uv_deletes_works(project):
    temporary = project.place.base / "builds-v0/.tmpAbC123"
    project.python = make_environment(temporary)
    with (temporary / "pyvenv.cfg").open("a") as file:
        file.write("uv = 0.14.0\n")
    project.write("shop.py", source("import os", FEE))
    assert "uv deletes" in project.run(UP, SHOP_FEE="7")
    shutil.rmtree(temporary)
    project.python = sys.executable
    assert "uv deletes" not in project.run("cluster up")
    project.run("node restart n1")
    assert project.call("sell") == 7


def test_the_advice_for_a_renamed_project_works(project):
    project.write("shop.py", source())
    project.write("till.py", IN_MEMORY)
    project.run(f"{UP} --object till:Till")
    project.call("sell")
    project.run("cluster down")
    project.directory = project.directory.rename(project.directory.with_name("renamed"))
    advised = re.search(r"its new place: zraft (.*)", project.run("cluster up", exits=78))
    project.run(advised[1])
    assert project.call("fees") == [1]


def test_an_import_that_calls_the_cluster_gets_advice(project):
    project.write("shop.py", source("import zraft\nzraft.Client()"))
    assert "lazy=True" in project.run(UP, exits=78)
    project.write("shop.py", source("import zraft\nzraft.Client(lazy=True)"))
    assert "warning" not in project.run(UP)
    project.write("shop.py", source("import zraft\nzraft.Client(lazy=True).kv.get('limit')"))
    assert "connects to the cluster" in project.run("cluster deploy --check", exits=78)
    assert "connects to the cluster" in project.run(UP)


def test_a_hidden_file_is_refused_and_does_not_disturb_the_simulator(project):
    project.write("shop.py", source("import statistics"))
    project.write("till.py", IN_MEMORY)
    project.run(UP)
    for name in ("statistics.py", "types.py", "test.py"):
        project.write(name, "")
    for line in (f"{UP} -C other", "cluster deploy"):
        printed = project.run(line, exits=78)
        assert f"hides {project.directory}/statistics.py" in printed
        assert "test.py" not in printed
        assert "types.py" not in printed
    project.run("sim run 1 --object till:Till")


def test_an_import_that_exits_does_not_end_the_command_with_success(project):
    project.write("shop.py", source("raise SystemExit(0)"))
    assert 'if __name__ == "__main__"' in project.run(UP, exits=78)


def test_the_worker_has_the_build_of_a_class_whose_hints_import_more(project):
    project.write("kinds/__init__.py", LAZY_PACKAGE)
    project.write("kinds/late.py", "Id = int\n")
    ending = '\n    @zraft.query\n    def find(self, sale: "kinds.Id") -> int: ...\n'
    project.write("shop.py", source("import kinds", ending=ending))
    project.run(UP)
    assert project.call("long_report") == WORKER


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_deploy_that_fails_for_a_thread_names_the_module_and_the_way_out(project, nodes):
    project.write("plugin.py", "")
    project.write("shop.py", source())
    project.run(f"cluster up -n {nodes} --object shop:Shop")
    project.call("sell")
    project.write("shop.py", source(THREAD_IMPORTS, 2))
    printed = project.run("cluster deploy", exits=78)
    assert "module plugin is now imported" in printed
    assert "remove the cause, such as a thread" in printed
    assert "no code has changed" not in printed
    project.write("shop.py", source("import plugin", 2))
    project.run("cluster deploy")
    project.call("sell")
    assert project.call("fees") == [1, 2]


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_job_that_lacks_a_variable_names_the_module_and_the_way_out(project, nodes):
    prelude = "import os\nif 'SHOP_PLUGIN' in os.environ:\n    import plugin"
    project.write("plugin.py", "")
    project.write("shop.py", source(prelude))
    project.run(f"cluster up -n {nodes} --object shop:Shop", SHOP_PLUGIN="1")
    project.call("sell")
    project.write("shop.py", source(prelude, 22))
    project.run("cluster deploy --prepare")
    project.run("cluster restart --all-at-once")
    printed = project.run("cluster deploy --finish --timeout 10s", exits=6)
    assert "module plugin is now imported" in printed
    assert "a variable that this job lacks" in printed
    project.run("cluster deploy --prepare", SHOP_PLUGIN="1")
    project.run("cluster deploy --finish", SHOP_PLUGIN="1")
    project.call("sell")
    assert project.call("fees") == [1, 22]
