"""The recipes of docs/operate/backups.md."""

import math
import re
import socket
import urllib.request

import pytest

from tests.cluster.harness import wait_until
from tests.runbook.harness import PATIENT, empty_hosts, recipe, three_hosts
from zraft.cluster.backup.last_backup import backup_age_ms
from zraft.cluster.connect.ports import can_bind
from zraft.topology.paths import read_cluster_file

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def file_of(host):
    return read_cluster_file(host.home / "default")


def metric_of_age(host):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def scraped():
        try:
            with opener.open(f"http://{file_of(host).http_address}/metrics", timeout=10) as reply:
                return reply.read().decode()
        except OSError:  # the web server is still starting
            return None

    text = wait_until("the metrics are served", scraped, timeout_ms=60_000)
    return float(re.search(r"^zraft_backup_age_seconds\S* (\S+)", text, re.MULTILINE)[1])


def test_a_backup_brings_back_hosts_settings_and_clients():
    with three_hosts("--no-faults") as site:
        a, b, c, d, e = site.hosts.values()
        settings = file_of(a).settings
        a.sh("zraft kv put hello world && zraft key add laptop > ../e/prod.zraft")
        a.sh("zraft key add contractor --role admin > ../d/prod.zraft")
        for client in (d, e):
            client.sh("zraft cluster use prod.zraft")

        a.sh("zraft backup save missing/monday.zbak", expect=74)
        assert [backup_age_ms(host.home / "default") for host in (a, b, c)] == [None] * 3
        remote = d.json("backup", "save", str(d.files / "remote.zbak"), "-C", "prod")
        assert remote["settings"] == settings
        assert None not in [backup_age_ms(host.home / "default") for host in (a, b, c)]
        site.run(recipe("Take a backup"))
        assert site.run(recipe("Schedule automatic backups")) == [""]
        a.sh("zraft kv put hello later && zraft key revoke contractor")

        restored, value, _ = site.run(recipe("Restore a backup"))
        assert "testing.faults" not in restored, "a restore keeps faults refused"
        assert value == "world\n"

        said = "".join(site.run(recipe("Restore onto several hosts")))
        assert re.search(
            r"valid again.*\n  invitation .*\n  laptop +client .*\n  contractor +admin ", said
        )
        assert "3 voters" in said
        assert len(re.findall(r"caught up a snapshot and \d{1,3} entr", said)) == 2
        assert [file_of(host).settings for host in (a, b, c)] == [settings] * 3
        assert e.sh("zraft kv get hello -C prod") == "world\n"
        d.sh("zraft kv put from tablet -C prod")
        keys = a.json("key", "list")["keys"]
        assert "contractor" not in [key["label"] for key in keys]


def test_a_backup_is_restored_onto_the_ports_of_a_hosts_file():
    with empty_hosts() as site:
        a, b, c, d, _ = site.hosts.values()
        d.sh(f"{PATIENT} zraft cluster up -n 1 && zraft kv put hello world")
        d.sh("zraft backup save ../a/monday.zbak && zraft cluster down")
        a.sh("zraft host keys 10.77.0.1:22100 10.77.0.2:22200 10.77.0.3:22300 > hosts.toml")
        a.sh("scp hosts.toml b: && scp hosts.toml c:")
        *waiting, restore = recipe("Restore with a hosts file")

        with socket.create_server((a.address, 22100)):
            alone = "--absent 10.77.0.2 --absent 10.77.0.3"
            a.sh(f"{restore.command} {alone}", expect=75)
        assert [*a.home.iterdir()] == []

        site.run(waiting)
        for host, port in ((b, 22200), (c, 22300)):
            wait_until(
                "it waits for a cluster",
                lambda host=host, port=port: not can_bind(port, host.address) or None,
                timeout_ms=60_000,
            )
        assert "3 voters" in site.run([restore])[0]
        assert c.sh("zraft kv get hello") == "world\n"
        assert metric_of_age(a) == math.inf
        b.sh("zraft backup save tuesday.zbak")
        a.power_off()
        a.sh("zraft cluster up")
        assert 0 < metric_of_age(a) < math.inf
