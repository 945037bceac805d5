"""The same transactions through etcdctl and `zraft kv txn`, and etcdctl's output into the store."""

import base64
import json
import subprocess

import pytest

from tests.cluster.harness import live_cluster
from tests.cluster.in_process import InProcess
from tests.support.etcd_server import etcd
from zraft import Client

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.needs("etcd", "etcdctl")]

TRANSACTIONS = r"""mod("a") > "0"

put a "was there"

put a "is new"
put "b \"c\"" "two\nlines \x00\xff \u00e9 \101"
put json {"path":"C:\temp"}#1
put empty ""
---
value("a") = "is new"
ver("a") < "2"
create("none") = "0"

put dir/1 1
put dir/2 2
put -- dir0 -3

del a
---
val("a") != "is new"


del dir/ --prefix
---

put x 1
put y 2
put z 3

put never 1
---

del x z
get a --prefix --keys-only
put a --ignore-value""".split("\n---\n")


def test_zraft_does_what_etcdctl_does(monkeypatch, capsysbinary):
    with (
        etcd() as server,
        live_cluster(1) as live,
        Client(live.cluster.name, environ=live.environ) as client,
    ):
        zraft = InProcess(live, monkeypatch, capsysbinary)

        def etcdctl(*arguments, stdin=b""):
            command = ["etcdctl", f"--endpoints=127.0.0.1:{server._port}", *arguments]
            return subprocess.run(command, input=stdin, capture_output=True, check=True).stdout

        def dump(*flags):
            return etcdctl("get", "--prefix", "", "-w", "json", *flags)

        def assert_same():
            assert {item.key: item.value for item in client.kv.scan()} == {
                base64.b64decode(one["key"]): base64.b64decode(one.get("value", ""))
                for one in json.loads(dump())["kvs"]
            }

        for text in TRANSACTIONS:
            typed = f"{text}\n\n\n\n".encode()
            code = 0 if etcdctl("txn", stdin=typed).startswith(b"SUCCESS") else 5
            zraft("kv", "txn", "--format", "etcdctl", stdin=typed, expect=code)
            assert_same()

        zraft("kv", "delete", "--prefix", "", "--yes")
        for flag in ("--limit=2", "--keys-only"):
            zraft("kv", "import", stdin=dump(flag), expect=2)
        lease = etcdctl("lease", "grant", "600").split()[1].decode()
        etcdctl("put", "leased", "1", "--lease", lease)
        assert "skipped 1 key" in zraft("kv", "import", stdin=dump()).stderr
        assert client.kv.get("leased") is None
        zraft("kv", "import", "--leased-keys", "10m", stdin=dump())
        assert client.kv.entry("leased").item.lease
        assert_same()
