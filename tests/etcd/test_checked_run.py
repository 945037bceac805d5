"""`check run --etcd` notices a bug that leaves the history linearizable."""

import os

import pytest

from zraft.testing.live.runner import RunSpec, run_check

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

BREAKS_SHORT_CALLS = """
import sys
if "zraft.etcd" in sys.orig_argv:
    from zraft.etcd.server.short_calls import _ShortCall
    _ShortCall._succeed = lambda *_: 1 / 0
"""


def test_an_exception_in_a_gateway_fails_the_run_and_is_kept(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(BREAKS_SHORT_CALLS)
    (directory := tmp_path / "run").mkdir()
    spec = RunSpec(nemeses=[], time_ms=1_000, clients=4, seed=1, nodes=1, etcd=True)
    result = run_check(spec, directory, os.environ | {"PYTHONPATH": str(tmp_path)}, lambda _: None)
    kept = "logs/supervisor/etcd-n1.err"
    assert result.check.verdict == "linearizable"
    assert result.crashes == [f"an etcd gateway raised an exception; see {kept}"]
    assert "ZeroDivisionError" in (directory / kept).read_text()
