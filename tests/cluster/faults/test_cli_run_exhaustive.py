"""`zraft run --exhaustive` with real processes. scripts/long search does this at full size."""

import json
import shlex
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.cluster.faults.test_check_run import place  # noqa: F401
from tests.cluster.faults.test_cli_run import zraft_run  # noqa: F401
from zraft.testing.live.run.waiting import Unattended, run_under_faults

pytestmark = pytest.mark.cluster

PLANTED = Path(__file__).parents[2] / "support" / "planted_bugs"


def search(start, *words):
    """Return the exit code, and the places whose faults were not survived."""
    process = start("-n1", "--exhaustive", "--json", *words)
    places = json.loads(process.communicate()[1].splitlines()[-1])["exhaustive"]["places"]
    return process.returncode, [found for found in places if found["result"] != "survived"]


@pytest.mark.thorough
@pytest.mark.needs("etcdctl")
def test_a_blind_retry_of_the_first_write_is_found_and_replayed(zraft_run):  # noqa: F811
    words = "--etcd", "--prefix", "accounts/1", "--", "sh", f"{PLANTED}.sh", "2", "1"
    code, (found,) = search(zraft_run, *words)
    assert (code, found["result"]) == (1, "failed")
    assert found["text"] == 'lose-reply at txn on "accounts/1"'
    again = zraft_run(*shlex.split(found["failure"]["again"])[2:])
    assert '"accounts/1" was applied' in again.communicate()[1]
    assert again.returncode == 1


@pytest.mark.thorough
def test_bugs_at_a_holder_a_write_under_its_lock_and_a_deletion_are_found(zraft_run):  # noqa: F811
    program = sys.executable, f"{PLANTED}.py", "0", "91", "102", "112"
    code, found = search(zraft_run, "--nemesis", "expire,compact-watch", "--", *program)
    assert code == 91
    assert [(bug["result"], bug["failure"]["exit"]) for bug in found] == [
        ("failed", 91),
        ("failed", 102),
        ("failed", 112),
    ]


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("version", "verdict"),
    [("bug", "  | charges on the card: 2"), ("repair", "all 1 single fault survived")],
)
def test_the_checkout_example_charges_twice_until_it_is_repaired(zraft_run, version, verdict):  # noqa: F811
    checkout = Path(__file__).parents[3] / "examples" / "bugs" / "checkout.py"
    words = "-n1 --exhaustive --prefix charges/ --nemesis expire --".split()
    stdout, stderr = zraft_run(*words, sys.executable, str(checkout), version).communicate()
    assert stdout == "charges on the card: 1\n"
    assert verdict in stderr


def test_a_command_that_hangs_is_ended():
    def ignore(*_):
        pass

    faults = SimpleNamespace(
        next_step_ms=lambda: 1, step=ignore, undo_all=ignore, stop_pausing=ignore
    )
    reaper = SimpleNamespace(note_command=ignore)
    with tempfile.TemporaryFile() as output:
        options = {"ends_leftovers": True, "unattended": Unattended(output, 0)}
        ended, is_interrupted = run_under_faults(
            ["sleep", "600"], {}, faults, reaper, pytest.fail, **options
        )
        output.seek(0)
        assert b"seemed to hang" in output.read()
    assert (ended.code, is_interrupted) == (124, False)
