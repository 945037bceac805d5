"""However a command with `--json` ends, it tells its warnings, and a failure stays one document."""

import errno
import json
import signal
import subprocess
import sys

import pytest

from tests.cluster.in_process import run_in_process
from zraft.cli.output import Output

WARNING = "warning: early"
WORDS = ["cluster", "list", "--json"]
PROGRAM = """
import signal, sys
from zraft.cli.main import main
from zraft.cli.output import Output

def result(out, *_):
    out.early_warning("early")
    {}

signal.signal(signal.SIGHUP, signal.SIG_DFL)  # under nohup, it would be ignored
Output.result = result
sys.exit(main())
"""


def end_with(error, monkeypatch, tmp_path):
    def result(out, *_):
        out.early_warning("early")
        raise error

    monkeypatch.setattr(Output, "result", result)
    before = signal.getsignal(signal.SIGTERM)
    done = run_in_process(WORDS, {"ZRAFT_HOME": str(tmp_path)})
    assert signal.getsignal(signal.SIGTERM) is before
    return done.returncode, done.stderr.decode()


def end_process_with(statement, tmp_path):
    words = [sys.executable, "-c", PROGRAM.format(statement), *WORDS]
    environ = {"ZRAFT_HOME": str(tmp_path)}
    done = subprocess.run(words, env=environ, capture_output=True, text=True, check=False)
    return done.returncode, done.stderr


@pytest.mark.parametrize(("error", "code"), [(KeyboardInterrupt, 130), (BrokenPipeError, 0)])
def test_an_end_without_a_document_writes_them(error, code, monkeypatch, tmp_path):
    exit_code, stderr = end_with(error, monkeypatch, tmp_path)
    assert (exit_code, stderr.count(WARNING)) == (code, 1)


def test_a_refusal_of_the_system_has_them_in_its_document(monkeypatch, tmp_path):
    code, stderr = end_with(OSError(errno.ENOSPC, "No space left"), monkeypatch, tmp_path)
    assert (code, json.loads(stderr)["error"]["why"].splitlines()[1:]) == (74, [WARNING])


@pytest.mark.slow
def test_a_bug_has_them_in_its_document(tmp_path):
    code, stderr = end_process_with("raise LookupError", tmp_path)
    assert (code, json.loads(stderr)["error"]["why"].splitlines()[1:]) == (1, [WARNING])


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP], ids=lambda one: one.name)
def test_a_signal_writes_them_and_still_kills_the_command(number, tmp_path):
    ended = end_process_with(f"signal.raise_signal({number:d})", tmp_path)
    assert ended == (-number, f"{WARNING}\n")
