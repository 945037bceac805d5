"""The README works as it is written, away from the checkout: from a wheel, and from a git URL."""

import re
import subprocess
from pathlib import Path
from urllib.parse import quote
from zipfile import ZipFile

import pytest

from tests.cluster.reader import Reader, new_reader
from zraft import __version__

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

ROOT = Path(__file__).parents[3]
README = (ROOT / "README.md").read_text("utf-8")
VOTE = """
def grant_vote(voter, request):
    ours, theirs = ((one.last_log_term, one.last_log_index) for one in (voter, request))
    is_free = voter.voted_for in (None, request.candidate)
    return request.term == voter.term and is_free and theirs >= ours
"""


def wheel(reader: Reader) -> str:
    reader.type(f"'{ROOT}/scripts/wheel' .")
    (path,) = reader.directory.glob("zraft-*.whl")
    return f"{path}[web,etcd]"


def git_url(reader: Reader) -> str:
    """pip takes the last commit, without uncommitted changes."""
    return re.search(r"'(zraft\S* @ git\+\S+)/path/to/clone'", README)[1] + quote(str(ROOT))


@pytest.mark.needs("history")
def test_the_wheel_has_every_file_of_the_program(tmp_path) -> None:
    places = {
        "zraft": "zraft",
        "supervisor/zraft_supervisor": "zraft_supervisor",
        "configs": "zraft/configs",
        "docs/learn/concepts": "zraft/concepts",
    }
    expected = set()
    for source, installed in places.items():
        names = subprocess.check_output(["git", "ls-files"], cwd=ROOT / source, text=True)
        expected |= {f"{installed}/{name}" for name in names.splitlines()}
    subprocess.run([ROOT / "scripts/wheel", tmp_path], check=True)
    (path,) = tmp_path.glob("zraft-*.whl")
    with ZipFile(path) as packed:
        assert expected - set(packed.namelist()) == set()


@pytest.mark.needs("jq")
def test_the_first_commands_show_an_election() -> None:
    text = re.sub(r".*\$ scripts/test.*\n", "", README.partition("\n## ")[0])
    with new_reader() as reader:
        (reader.directory / "scripts").symlink_to(ROOT / "scripts")
        story = r"process.exited .*SIGKILL(?s:.*) vote for term \d+: yes(?s:.*) won the vote"
        printed = reader.follow(text)
        assert re.search(story, printed)
        assert '"event": "election.won"' in printed


@pytest.mark.needs("etcdctl")
@pytest.mark.parametrize(
    "source", [wheel, pytest.param(git_url, marks=pytest.mark.needs("history"))]
)
def test_the_four_ways_in(source) -> None:
    """Nothing that a node, a supervisor or a command needs is in the checkout only."""
    section = README.partition("\n## Install zraft: four ways in\n")[2].partition("\n## ")[0]
    install, build, learn, test, etcd = section.split("\n**")
    with new_reader() as reader:
        here = reader.directory
        concepts = reader.type("zraft explain --json")
        reader.follow(install.replace("~/", "./").replace(".[web,etcd]", source(reader)))
        assert reader.type("command -v zraft") == f"{here}/zraft-env/bin/zraft\n"
        assert reader.type("zraft version").startswith(f"zraft {__version__}\n")
        assert reader.type("zraft explain --json") == concepts, "docs/learn/concepts is installed"

        reader.follow(learn)
        (here / "vote.py").write_text("def grant_vote(voter, request): return True")
        assert "does harm" in reader.type("zraft lab check vote.py  # fails")
        (here / "vote.py").write_text(VOTE)
        reader.type("zraft lab check vote.py")

        (here / "tickets.py").write_text(build.partition("```python")[2].partition("```")[0])
        assert reader.type("python tickets.py") == "1\n"

        assert re.search(r'One fault is enough:\n.* lost job .* "orders"', reader.follow(test))

        assert "hello\nworld\n" in reader.follow(etcd)
