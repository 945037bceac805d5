"""The runbook's recipes for hosts that were put back to an image of their disk."""

import re
import shutil

import pytest

from tests.cluster.harness import wait_until
from tests.runbook.harness import PATIENT, empty_hosts, recipe, three_hosts
from zraft.storage.directory import open_member, read_retirement
from zraft.storage.restore_proofs import read_tokens
from zraft.storage.watermarks import WatermarkFile

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def take_image(host, name):
    host.sh(f"zraft node pause {name}")
    shutil.copytree(host.home / "default" / name, host.files / "image")
    host.sh(f"zraft node resume {name}")


def put_image_back(host, name):
    shutil.rmtree(host.home / "default" / name)
    shutil.move(host.files / "image", host.home / "default" / name)


def write_until_known(site, value):
    """Write a key, and wait until every node has recorded that all have it."""
    site.a.sh(f"zraft kv put hello {value}")
    index = site.a.json("cluster", "status")["commit"]
    hosts = {"n1": site.a, "n2": site.b, "n3": site.c}
    directories = [host.home / "default" / name for name, host in hosts.items()]
    members = {open_member(directory).member_id for directory in directories}

    def knows(directory):
        marks = WatermarkFile(directory).load()
        return members <= {mark.member for mark in marks if mark.index >= index}

    wait_until("all know", lambda: all(map(knows, directories)) or None, timeout_ms=30_000)


def test_one_image_is_refused_and_images_of_all_hosts_make_a_new_cluster() -> None:
    with three_hosts() as site:
        a, b, c = site.a, site.b, site.c
        take_image(c, "n3")
        write_until_known(site, "world")
        c.sh("zraft node kill n3")
        put_image_back(c, "n3")
        for host, name in ((a, "n1"), (b, "n2")):  # all that they know now is from their files
            host.sh(f"zraft node kill {name}")
        for host, name in ((a, "n1"), (b, "n2")):
            host.sh(f"zraft node start {name}")
        refusal, _ = site.run(recipe("A disk was restored from an image, a VM snapshot or a copy"))
        assert "knows that this member has reached" in refusal
        assert "zraft -C default node replace n3" in refusal
        assert c.sh("zraft kv get hello") == "world\n"

        take_image(a, "n1")
        take_image(c, "n3")
        write_until_known(site, "again")
        for host in (a, b, c):
            host.power_off()
        put_image_back(a, "n1")
        put_image_back(c, "n3")
        *_, rescued = site.run(recipe("Restore images of all hosts"))
        assert "a second cluster" in rescued
        assert a.sh("zraft kv get hello -C rescued") == "again\n"


def test_images_from_before_a_replacement_or_a_rekey_are_told_the_way_back() -> None:
    with three_hosts() as site:
        c, home = site.c, site.c.home / "default"
        code = re.search(r"zr1:\S+", site.a.sh("zraft cluster invite"))[0]
        join = f"zraft cluster join {code} --host {c.address} --replace n3"
        for change, attempt, exit_code in (
            ("zraft node stop n3 && zraft node replace n3 --yes", "zraft node replace n3 --yes", 5),
            ("zraft host rekey", join, 2),
        ):
            c.sh("zraft cluster down --here")
            shutil.copytree(home, c.files / "image")
            c.sh(f"zraft cluster up && zraft cluster wait --for converged && {change}")
            c.sh("zraft cluster down --here")
            shutil.rmtree(home)
            shutil.move(c.files / "image", home)
            c.sh("zraft cluster up --timeout 2s || true")
            assert "cluster join - --replace n3" in c.sh(attempt, expect=exit_code)
            c.sh(f"zraft cluster down --here --purge --yes && {join}")


def test_an_image_from_before_the_joins_stops_and_takes_its_own_place() -> None:
    with empty_hosts() as site:
        a, home = site.a, site.a.home / "default"
        code = re.search(r"zr1:\S+", a.sh(f"{PATIENT} zraft cluster up --host {a.address}"))[0]
        a.sh("zraft cluster down")
        shutil.copytree(home, a.files / "image")
        a.sh("zraft cluster up")
        for host in (site.b, site.c):
            host.sh(f"zraft cluster join {code} --host {host.address}")
        held = site.b.home / "default" / "n2"
        wait_until("n2 has a token", lambda: read_tokens(held).held or None, timeout_ms=30_000)
        site.b.sh("zraft kv put hello world")
        a.sh("zraft cluster down --here")
        shutil.rmtree(home)
        shutil.move(a.files / "image", home)
        a.sh("zraft cluster up || true")
        why = wait_until(
            "n1 stops", lambda: read_retirement(home / "n1") or None, timeout_ms=30_000
        )
        assert "before another one joined" in why
        assert "node replace" not in a.sh("zraft node start n1", expect=65)
        a.sh("zraft cluster down --here --purge --yes")
        code = re.search(r"zr1:\S+", site.b.sh("zraft cluster invite"))[0]
        site.b.wait_until_missed("n1")
        a.sh(f"zraft cluster join {code} --host {a.address} --replace n1")
        assert a.sh("zraft kv get hello") == "world\n"
