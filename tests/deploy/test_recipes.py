"""The pages for Compose and Helm, word for word, while an application writes."""

import json
import re
import shutil
from contextlib import closing
from http.client import HTTPConnection

import pytest

from tests.deploy.application import (
    acknowledged,
    call,
    check,
    new_site,
    release,
    restore,
    start_writer,
    wait_for_logs,
)
from tests.deploy.engine import HOSTS, Failed
from tests.deploy.platforms import Compose, Helm

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


@pytest.fixture(
    params=[
        pytest.param(Compose, marks=pytest.mark.needs("docker-compose")),
        pytest.param(Helm, marks=pytest.mark.needs("helm")),
    ]
)
def site(request, tmp_path):
    """A platform after its first start, with a writer that no release restarts."""
    with new_site(request.param, tmp_path) as site:
        site.play(*site.recipe(site.first_start))
        start_writer(site)
        yield site


def test_releases_bad_images_and_a_rollback(site):
    release(site, "bank:2.0")
    check(site, fee=500)
    for image, why in ("bank:bad", "a_library_that_is_missing"), ("bank:null", "NOT NULL"):
        with pytest.raises(Failed, match=f"(?s)--prepare: exit 78.*{why}"):
            release(site, image)
        check(site, fee=500)

    site.configure("bank:1.0")
    site.play(*site.recipe("Roll back" if site.page == "helm" else site.release))
    check(site, fee=100)

    release(site, "bank:cents")
    with pytest.raises(Failed, match=r"(?s)--prepare: exit 78.*does not fit"):
        release(site, "bank:1.0")
    check(site, fee=700)


def test_a_lost_volume_a_stop_a_rollback_without_a_leader_and_a_new_class(site):
    site.play(*site.recipe("Replace a lost volume"))
    check(site, fee=100)

    site.play(site.stop, *site.recipe("Start a stopped cluster"))
    check(site, fee=100)

    site.configure("bank:bad")
    site.play(site.without_prepare)
    wait_for_logs(site, "a_library_that_is_missing")
    site.configure("bank:1.0")
    site.play(*site.recipe("Roll back without a leader"))
    check(site, fee=100)

    *name_class, release_again = site.recipe("Add a class")
    site.play(*name_class)
    site.configure("bank:1.0", "bank:Account mail:Outbox")
    site.play(release_again)
    assert call(site, "Outbox.send") == 1
    check(site, fee=100)


@pytest.mark.parametrize("keys", ["original", "new"])
def test_a_backup_with_one_host_down_is_restored(site, keys):
    site.engine.remove("zraft-0")
    check(site, fee=100)
    saved = acknowledged(site)
    site.back_up()
    file = max(site.backups.glob("*.zbak")).name
    site.engine.remove("writer")
    site.engine.log("writer").unlink()

    *lines, start_the_rest = site.recipe("Restore a backup")
    for line in lines:
        starts_hosts = "RESTORE=1" in line or "restore=true" in line
        if starts_hosts and keys == "new":
            shutil.rmtree(site.directory / "keys")
            site.make_new_keys()
        site.play(re.sub(r"zraft-\w+\.zbak", file, line))
        if starts_hosts:
            wait_for_logs(site, "no host has a cluster")
    if keys == "new":
        site.play(*site.recipe("Restore with new keys")[-2:])
    site.play(start_the_rest)

    site.engine.start("writer", site.application()._replace(args=["sleep", "infinity"]))
    assert saved <= {*call(site, "Account.receipts")}
    assert call(site, "Account.charge") > max(saved)


def test_a_lost_majority_keeps_all_that_the_survivor_has(site):
    *lost, survivor = HOSTS
    containers = {**site.engine.containers}
    site.engine.remove(lost[0])
    check(site, fee=100)  # from here on, no write is acknowledged without the survivor
    site.engine.remove(lost[1])
    for host in lost:
        site.engine.delete_volume(host)
        site.engine.start(host, containers[host])
    site.engine.remove("writer")

    *rescue, copy_in = site.recipe("Recover from a lost majority")
    site.play(*rescue)
    with closing(HTTPConnection(site.engine.hosts[survivor].address, 21099, 30)) as probe:
        probe.request("GET", "/live")
        assert probe.getresponse().status == 200  # or Kubernetes would restart the pod meanwhile
    with pytest.raises(Failed, match=f"{site.page}.md#recover-from-a-lost-majority") as refusal:
        site.engine.exec(survivor, f"zraft cluster up -C rescued --host {survivor}".split())
    assert "delete" not in str(refusal.value)

    restore(site, copy_in)
    release(site, "bank:1.0")
    receipts = site.engine.exec(survivor, ["zraft", "call", "Account.receipts"])
    assert acknowledged(site) <= {*json.loads(receipts)}
    start_writer(site)
