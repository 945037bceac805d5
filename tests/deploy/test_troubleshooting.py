"""The table that ends the page for Helm: each mistake is made, and its way on is followed.

test_recipes.py has the rows that Compose shares, and test_chart.py those about Helm's own state.
"""

import re

import pytest
import yaml

from tests.deploy.application import (
    call,
    check,
    new_site,
    release,
    restore,
    start_writer,
    wait_for_logs,
)
from tests.deploy.engine import HOSTS, Failed
from tests.deploy.platforms import Helm, row
from tests.deploy.playing import recipe
from tests.support.ports import reserved_ports

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("helm")]

MAKE_KEYS, *SET_UP, LINE = recipe("Install the chart", "helm")
APPLY = LINE.replace("--wait", "--no-hooks")  # all that the line does while no pod becomes ready
BOTH = "bank:Account mail:Outbox"


@pytest.fixture
def empty(tmp_path):
    with new_site(Helm, tmp_path) as site:
        site.play(MAKE_KEYS)
        yield site


@pytest.fixture
def site(empty):
    empty.play(*SET_UP, LINE)
    start_writer(empty)
    return empty


def assert_held(site):
    with pytest.raises(Failed, match="held"):
        site.engine.exec("writer", ["zraft", "call", "Account.charge", "--timeout", "5s"])


@pytest.mark.parametrize("values", [("bank:1.0", "bank:Acount"), ("bank:bad",)])
def test_a_first_install_with_a_wrong_value_or_image(empty, values):
    empty.configure(*values)
    empty.play(*SET_UP, APPLY)
    wait_for_logs(empty, "host.failed", ["zraft-0"])
    empty.configure("bank:1.0")
    empty.run_hook("prepare", "--timeout", "1s")
    assert "helm uninstall" in empty.engine.last_stderr
    empty.play(*empty.recipe("Repeat a failed first install"))
    start_writer(empty)


def test_a_first_install_with_old_keys(empty):
    late = row("The first install came")
    for path in (empty.directory / "keys").iterdir():
        path.write_text(re.sub(r"create_until = \d+", "create_until = 1", path.read_text()))
    empty.play(*SET_UP, APPLY)
    wait_for_logs(empty, late.message)
    empty.play(*late.code, LINE)
    start_writer(empty)


@pytest.mark.needs("ipv6")
def test_probes_over_ipv6(site):
    with reserved_ports() as first:
        site.engine.ipv6_ports = {host: port for port, host in enumerate(HOSTS, first)}
        assert not any(map(site.is_ready, HOSTS))
        site.configure("bank:1.0", **yaml.safe_load(*row("The pods have IPv6").code))
        site.play(LINE)
        assert all(map(site.is_ready, HOSTS))
        check(site, fee=100)


def test_a_late_image_and_pods_that_are_down(site):
    image = site.engine.images.pop("bank:2.0")
    with pytest.raises(Failed, match="cannot be pulled"):
        release(site, "bank:2.0")
    check(site, fee=100)
    site.engine.images["bank:2.0"] = image

    for host, image, fee in ("zraft-1", "bank:2.0", 500), ("zraft-0", "bank:cents", 700):
        site.pending.add(host)
        site.engine.remove(host)
        with pytest.raises(Failed, match=f"waits for {host}"):
            release(site, image)
        site.pending.clear()
        site.play(*row("A pod was down").code, LINE)
        check(site, fee=fee)


def test_a_host_that_has_missed_a_class(site):
    missed = row("A host has missed")
    site.play(*site.recipe("Add a class")[:2])
    site.configure("bank:1.0", BOTH)
    with pytest.raises(Failed, match=missed.message) as refusal:
        site.play(LINE)
    assert site.engine.with_addresses("why: zraft-2 lacks mail:Outbox\n") in str(refusal.value)
    check(site, fee=100)
    site.play(*missed.code, LINE)
    assert call(site, "Outbox.send") == 1
    check(site, fee=100)


def test_a_host_that_has_missed_a_class_and_the_first_hook(site):
    missed = row("That host was down")
    site.play(*site.recipe("Add a class")[:2])
    site.engine.remove("zraft-2")
    site.configure("bank:1.0", BOTH)
    site.run_hook("prepare")
    site.play(f"{LINE} --no-hooks")
    with pytest.raises(Failed, match=missed.message):
        site.run_hook("finish", "--timeout", "10s")
    assert_held(site)
    site.play(*missed.code, LINE)
    assert call(site, "Outbox.send") == 1
    check(site, fee=100)


@pytest.mark.parametrize("cure", ["the line", "the command"])
def test_a_pod_that_got_the_image_without_a_hold(site, cure):
    halted = row("A pod got the image")
    site.configure("bank:2.0")
    site.play(APPLY, "kubectl delete pod/zraft-2")
    wait_for_logs(site, halted.message, ["zraft-2"])
    check(site, fee=100)
    if cure == "the line":
        site.play(LINE)
    else:
        site.play(halted.code[-1], "kubectl rollout status statefulset/zraft")
    check(site, fee=500)


def test_scaling_and_too_few_replicas(site):
    site.configure("bank:1.0", replicas=5)
    site.play(*site.recipe("Scale up"))
    site.configure("bank:2.0", replicas=4)
    for line in LINE, *site.recipe("Roll back"):
        with pytest.raises(Failed, match=row("`replicas` is too low").message):
            site.play(line)
        check(site, fee=100)
    site.configure("bank:2.0", replicas=5)
    site.play(LINE)
    check(site, fee=500)

    site.configure("bank:2.0", replicas=3)
    site.play(*site.recipe("Scale down"))
    assert site.engine.containers.keys() == {*HOSTS, "writer"}
    check(site, fee=500)


def test_a_backup_that_is_older_than_a_class(site):
    site.engine.remove("writer")
    site.back_up()
    site.configure("bank:1.0", BOTH)
    file = max(site.backups.glob("*.zbak"))
    restore(site, f"kubectl exec -i zraft-0 -- dd of=/tmp/restore.zbak < {file}")
    with pytest.raises(Failed, match=row("A restored backup").message):
        site.play(LINE)
    release(site, "bank:1.0")
    start_writer(site)
    site.configure("bank:1.0", BOTH)
    site.play(*site.recipe("Add a class"))
    assert call(site, "Outbox.send") == 1
    check(site, fee=100)
