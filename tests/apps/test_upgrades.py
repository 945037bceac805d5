"""Applications that ran on the last release keep their builds and their results."""

import pytest

from tests.apps.fleet import three_hosts
from tests.apps.imports import HABITS
from tests.releases.programs import LAST, unpack
from tests.support.shops import source

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("history")]

DEPLOYABLE = {
    "libraries": "import pandas, flask, httpx, fastapi, sqlalchemy, grpc, prometheus_client, six",
    "gevent": HABITS["gevent"],
}
FROM_DOTENV = 'int(os.environ.get("SHOP_FEE", 0))'
APPLICATIONS = {
    "pandas": source("import pandas", "int(pandas.Series([3, 4]).sum())"),
    "relative-dotenv": source('import dotenv, os\ndotenv.load_dotenv(".env")', FROM_DOTENV),
    "multiprocessing": source("import multiprocessing", 7),
}


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return unpack(LAST, tmp_path_factory.mktemp("release"))


@pytest.mark.parametrize("name", DEPLOYABLE)
def test_a_node_has_the_build_that_it_had(project, old, name):
    def start(**variables):
        project.run("cluster up -n 1 --object shop:Shop", **variables)
        status = project.place.cluster().statuses()["n1"]
        project.run("cluster down", **variables)
        return status

    project.write("shop.py", source(DEPLOYABLE[name]))
    before, after = start(PYTHONPATH=f"{old}:{old}/supervisor"), start()
    assert before.version == LAST.version != after.version
    assert before.build == after.build != ""


@pytest.mark.needs("namespaces")
@pytest.mark.parametrize("name", APPLICATIONS)
def test_no_result_changes_in_an_upgrade_host_by_host(python, old, name):
    with three_hosts(python) as fleet:
        first = fleet.hosts[0]
        fleet.install({"shop.py": APPLICATIONS[name], ".env": "SHOP_FEE=7\n"})
        for host in fleet.hosts:
            fleet.use_zraft(host, old)
        fleet.form("shop:Shop")
        assert fleet.call(first, "sell") == 7
        for number, host in enumerate(fleet.hosts, 1):
            fleet.use_zraft(host)
            assert f"upgraded from {LAST}" in fleet.run(host, "cluster up")
            fleet.run(host, f"node restart n{number}")
            assert fleet.call(host, "sell") == 7

        if name == "relative-dotenv":
            assert "looks for .env" in fleet.refusal(first, "cluster deploy")
            fleet.install({"shop.py": APPLICATIONS[name].replace('".env"', "")})
        fleet.run(first, "cluster deploy")
        fleet.call(first, "sell")
        assert fleet.call(first, "fees") == [7] * 5


def test_an_upgrade_names_the_variables_that_stay_until_a_stop(project, old):
    project.write("shop.py", source("import dotenv, os\ndotenv.load_dotenv()", FROM_DOTENV))
    path = f"{old}:{old}/supervisor"
    project.run("cluster up -n 1 --object shop:Shop", PYTHONPATH=path, SHOP_FEE="7")
    project.write(".env", "SHOP_FEE=9\n")
    assert "keep SHOP_FEE from the old supervisor" in project.run("cluster up")
    project.run("cluster restart")
    assert project.call("sell") == 7
    project.run("cluster down")
    project.run("cluster up")
    assert project.call("sell") == 9
