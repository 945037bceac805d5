"""`cluster deploy` from the job of a new image, and its trial, on three hosts."""

import json
from contextlib import closing

import pytest

import zraft
from tests.cluster.following import follow, wait_for_problem
from tests.runbook.harness import PATIENT, empty_hosts

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

SOURCE = """
import zraft

class Till(zraft.Database):
    schema = dict(enumerate(["CREATE TABLE paid (amount INT)", *{scripts}], 1))

    @zraft.command
    def pay(self) -> list[int]:
        self.db.execute("INSERT INTO paid VALUES ({amount})")
        return [amount for amount, in self.db.execute("SELECT DISTINCT amount FROM paid")]
"""
CONVERT = "UPDATE paid SET amount = amount * 100"
EUROS = SOURCE.format(amount=5, scripts=[])
CENTS = SOURCE.format(amount=500, scripts=[CONVERT])
FAILING = SOURCE.format(amount=500, scripts=[f"{CONVERT}; CREATE UNIQUE INDEX u ON paid (amount)"])


def install(source, *hosts):
    for host in hosts:
        (host.files / "till.py").write_text(source)


def replace(source, *hosts):
    """Do what a platform does."""
    for host in hosts:
        host.sh("zraft cluster down --here")
        install(source, host)
        host.sh("zraft cluster up")


def step(site, flag, source, *, expect=0):
    install(source, site.d)
    return json.loads(
        site.d.sh(f"zraft cluster deploy {flag} --json", expect=expect).splitlines()[-1]
    )


def pay(site):
    """Return the different amounts in the table, after one more payment."""
    return json.loads(site.a.sh("zraft call Till.pay --timeout 1m"))


@pytest.fixture
def site():
    with empty_hosts() as site:
        for host in site.hosts.values():
            host.environ["PYTHONPATH"] = str(host.files)
            install(EUROS, host)
        site.a.sh(f"{PATIENT} zraft cluster up --host 10.77.0.1 --http off --object till:Till")
        site.b.sh("zraft cluster join zr1:… --host 10.77.0.2")
        site.c.sh("zraft cluster join zr1:… --host 10.77.0.3")
        site.a.sh("zraft key add job --role admin > ../d/job.zraft")
        site.d.environ["ZRAFT_ACCESS_FILE"] = "job.zraft"
        assert pay(site) == pay(site) == [5]
        yield site


def test_a_bad_image_changes_nothing_and_a_good_one_arrives_with_a_member_down(site):
    a, b, c = site.a, site.b, site.c
    assert not step(site, "--prepare", EUROS)["is_held"]
    checked = step(site, "--check", CENTS)
    assert (checked["tried_migrations"], checked["is_held"]) == (["Till"], False)
    assert 0 < step(site, "--prepare", CENTS)["hold_expires_ms"] <= 600_000
    assert "UNIQUE" in step(site, "--prepare", FAILING, expect=78)["error"]["why"]
    assert pay(site) == [5]

    install(FAILING, a, b, c)
    assert "failed on a copy" in a.sh("zraft cluster deploy", expect=78)
    install(EUROS, a, b, c)
    assert pay(site) == [5]

    c.sh("zraft cluster down --here")
    assert "n3 is down" in step(site, "--prepare", CENTS)["warnings"][0]
    replace(CENTS, b)
    assert "--finish" in step(site, "--prepare", FAILING, expect=78)["error"]["try"][-1]
    replace(CENTS, a)
    assert pay(site) == [500]
    assert "n3 is down" in step(site, "--finish --timeout 3s", CENTS, expect=6)["error"]["why"]
    replace(CENTS, c)
    assert step(site, "--finish", CENTS)["restarted"] == []


def test_without_prepare_calls_wait_until_the_migration_has_run(site, monkeypatch):
    a, b, c = site.a, site.b, site.c
    monkeypatch.setenv("ZRAFT_HOME", str(a.home))  # the advice is for a reader on that host
    cluster = zraft.Cluster.open("default", a.environ)
    c.sh("zraft cluster down --here")
    replace(FAILING, b, a)
    assert "it needs n3" in wait_for_problem(cluster, "migration-awaited").text
    assert "held" in a.sh("zraft call Till.pay --timeout 3s", expect=None)
    # The deploy reports that the migration fails.
    follow(cluster, "migration-awaited", lambda line: a.sh(f"zraft {line} || [ $? = 78 ]"))
    assert "UNIQUE" in step(site, "--finish", FAILING, expect=78)["error"]["why"]

    assert "held" in a.sh("zraft call Till.pay --timeout 3s", expect=None)
    with closing(cluster):
        wait_for_problem(cluster, "migration-failed")
    step(site, "--prepare", CENTS)
    replace(CENTS, b, a)
    assert pay(site) == [500]
