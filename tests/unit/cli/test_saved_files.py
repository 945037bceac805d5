"""Commands read the same from a file, however an editor or a shell has saved it."""

import io
import json

import pytest

from zraft.cli.commands.user import _new_hash
from zraft.cli.kv_text.dumps import Dump, Record
from zraft.cli.kv_text.json_stream import JsonStream
from zraft.cli.main import main
from zraft.etcd.passwords import verify_password
from zraft.inputs.files import STDIN, read_pieces


@pytest.fixture(params=["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"])
def pipe(request, monkeypatch):
    """Return a function that puts a text on standard input, with the line ends of Windows."""

    def put(text):
        data = text.replace("\n", "\r\n").encode(request.param)
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(data)))

    return put


def test_settings(pipe, capsys):
    pipe('[etcd]\ncert = "/größe"\n\n[store]\nmax_bytes = "1 GiB"')
    assert main(["config", "validate", "-", "--json"]) == 0
    settings = json.loads(capsys.readouterr().out)["settings"]
    assert settings == {"etcd.cert": "/größe", "store.max_bytes": 1 << 30}


def test_an_export_keeps_its_spaces_and_its_combining_marks(pipe):
    key, value = "e\u0301", " a\u00a0b\r\n"
    pipe(json.dumps({"key": key, "value": value}, ensure_ascii=False) + "\n  \n")
    stream = JsonStream(read_pieces(STDIN, what="the export", limit_bytes=1000), "dump")
    assert [*Dump(stream, None).records()] == [Record(key.encode(), value.encode())]


@pytest.mark.slow
def test_a_password_keeps_its_spaces(pipe):
    pipe("sésame \n\n")
    assert verify_password("sésame ".encode(), _new_hash(run=None))


def test_a_history(pipe, capsys):
    put = {"process": 1, "op": "put", "key": "größe", "value": "a", "invoke": 1, "return": 2}
    get = {"process": 1, "op": "get", "key": "größe", "output": "b", "invoke": 3, "return": 4}
    pipe("\n".join(json.dumps(one | {"status": "ok"}, ensure_ascii=False) for one in (put, get)))
    assert main(["check", "file", "-", "--json"]) == 8
    assert json.loads(capsys.readouterr().out)["not_linearizable"] == ["größe"]
