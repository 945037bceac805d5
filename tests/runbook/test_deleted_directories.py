"""Files and directories that are deleted or copied on one of three hosts."""

import re

import pytest

from tests.cluster.harness import wait_until
from tests.cluster.supervised import copy_files, delete
from tests.runbook.harness import recipe, three_hosts

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("linux")]


def test_a_host_is_deleted_and_another_is_copied_and_loses_files():
    with three_hosts() as site:
        a, b, c = site.a, site.b, site.c
        a.sh("zraft kv put hello world")
        delete(c.home / "default")
        c.sh("zraft cluster status", expect=3)
        a.sh("zraft node restart n3", expect=65)
        assert c.json("cluster", "down")["lost"] == ["n3"]
        a.sh("zraft cluster wait --for leader")

        copy_files(a.home / "default", a.home / "copy")
        a.sh("zraft kv delete hello -C copy", expect=3)
        assert not a.json("cluster", "down", "-C", "copy")["was_running"]
        assert b.sh("zraft kv get hello --timeout 30s") == "world\n"

        site.run(recipe("Stream a backup through a pipe"))
        a.sh("zraft snapshot take n2")
        delete(b.home / "default/n2/snap")
        a.sh("zraft node restart n2")
        assert [*b.home.glob("default/n2/snap/*.snap")]


def test_the_advice_for_a_deleted_host_brings_it_back():
    with three_hosts() as site:
        a, c = site.a, site.c
        a.sh("zraft kv put hello world")
        delete(c.home / "default")

        def advice():
            problems = a.json("cluster", "status")["problems"]
            found = (one["advice"] for one in problems if one["code"] == "file-lost")
            return next((text for text in found if "join again" in text), None)

        text = wait_until("status advises to join again", advice, timeout_ms=60_000)
        stop, flag = re.search(r"run (zraft .+) there, and join again with (.+)", text).groups()
        c.sh(stop)
        a.sh("zraft cluster invite")
        a.wait_until_missed("n3")
        c.sh(f"zraft cluster join zr1:… --host 10.77.0.3 {flag}")
        a.sh("zraft cluster wait --for up=3 --for converged")
        assert c.sh("zraft kv get hello") == "world\n"
