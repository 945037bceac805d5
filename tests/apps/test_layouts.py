"""A class works throughout a cluster's life, however its project is laid out and installed."""

import re
import subprocess
import sys

import pytest

from tests.apps.life_cycle import go_through_life
from tests.support.accounts import make_environment
from tests.support.manual import section
from tests.support.shops import source

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

PYPROJECT = """\
[build-system]
requires = ["flit_core>=3.4,<4"]
build-backend = "flit_core.buildapi"

[project]
name = "shop"
version = "{version}"
description = "A shop"
"""


def pip_install(project, *arguments):
    words = [sys.executable, "-m", "pip", "--python", project.python, "install", "--quiet"]
    subprocess.run([*words, *arguments], cwd=project.directory, check=True)


def test_a_package_that_creates_its_application(project):
    text = "import flask\nfrom shop.state import Shop\napp = flask.Flask(__name__)\n"
    project.write("shop/__init__.py", text)
    go_through_life(
        project, lambda fee: project.write("shop/state.py", source(fee=fee)), "shop.state"
    )


def test_src_with_an_editable_install(project, tmp_path):
    project.python = make_environment(tmp_path)
    project.write("pyproject.toml", PYPROJECT.format(version=1))
    project.write("src/shop/__init__.py", "")
    pip_install(project, "--editable", ".")
    go_through_life(
        project, lambda fee: project.write("src/shop/state.py", source(fee=fee)), "shop.state"
    )


def test_a_wheel_that_pip_upgrades(project, tmp_path):
    def install(fee):
        project.write("pyproject.toml", PYPROJECT.format(version=fee))
        project.write("shop/__init__.py", source(fee=fee))
        pip_install(project, "--upgrade", ".")

    project.python = make_environment(tmp_path)
    go_through_life(project, install)


def test_a_namespace_package_behind_a_current_symlink(project):
    def install(fee):
        project.write(f"releases/{fee}/firm/shop/state.py", source(fee=fee))
        link.unlink(missing_ok=True)
        link.symlink_to(f"releases/{fee}")

    link = project.directory / "current"
    project.environ["PYTHONPATH"] = str(link)
    go_through_life(project, install, "firm.shop.state")


def test_the_project_of_the_guide(project):
    guide = section("build/deploying-code.md", "Add zraft to an existing project")
    for name, text in re.findall(r"```\w+\n# (\S+)\n(.*?)```", guide, re.DOTALL):
        project.write(name, text)
    project.write("shop/__init__.py", "")
    assert "warning" not in project.run(re.search(r"zraft (cluster up -n .*)", guide)[1])
    words = [project.python, "-c", "import shop.web; print(shop.web.sell())"]
    assert subprocess.check_output(words, cwd=project.directory, env=project.environ) == b"7\n"
