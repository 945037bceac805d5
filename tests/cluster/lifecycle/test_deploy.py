"""`zraft cluster deploy` on one host, and the other ways out of an edit."""

import pytest

from tests.cluster.harness import wait_until
from tests.cluster.supervised import home
from tests.support.accounts import IN_MEMORY, Account, Project

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

START = 1_000_000
COUNTING = "    balance: int = 1_000_000\n    charges: int = 0\n"


def source(fee, *, counts=False):
    text = IN_MEMORY.format(fee=fee)
    return text.replace("    balance: int = 1_000_000\n", COUNTING) if counts else text


@pytest.fixture
def place():
    with home() as made:
        yield made


def charged_once(place, nodes):
    project = Project(place)
    project.write(source(1))
    project.run(f"cluster up -n {nodes} --object bank:Account")
    assert charge(project) == START - 1
    return project


def charge(project):
    with project.client() as client:
        return client.proxy(Account).charge()


def test_a_deploy_repairs_the_node_that_stopped_for_the_edit_and_a_rollback_keeps_fields(place):
    project = charged_once(place, 3)
    project.write(source(5, counts=True))
    project.run("node kill n1")
    assert "would lose the quorum" in project.run("cluster deploy", exits=6)
    assert project.json("cluster status")["held_ms"] is None

    project.run("node start n1")  # a snapshot brings the first charge
    project.run("node transfer-leadership --to n2")
    assert charge(project) == START - 2
    rows = place.cluster().table
    wait_until("its stop", lambda: rows()["n1"].state == "fatal" or None, timeout_ms=30_000)
    assert "the installed code does not fit its log" in project.run("doctor", exits=8)

    done = project.json("cluster deploy")
    assert (done["repaired"], sorted(done["restarted"])) == (["n1"], ["n2", "n3"])
    assert charge(project) == START - 7

    project.write(source(1))
    assert "    charges: int = 0\n" in project.run("cluster deploy", exits=78)
    project.write(source(1, counts=True))
    project.run("cluster deploy")
    assert charge(project) == START - 8
    assert project.json("cluster status")["status"] == "ok"


def test_after_a_hold_the_leader_releases_once_another_program_has_restarted_the_nodes(place):
    project = charged_once(place, 3)
    assert project.json("cluster deploy --hold")["is_held"]
    project.write(source(5))
    project.run("node restart n1")
    for line in ("cluster status", "doctor"):
        printed = project.run(line)
        assert "a deploy has held the classes' commands" in printed
        assert "different builds" in printed
    project.run("node restart n2")
    project.run("node restart n3")
    assert charge(project) == START - 6


def test_a_deploy_whose_first_node_does_not_start_releases_the_commands(place):
    project = charged_once(place, 3)
    project.write(f"{source(5)}\nassert '--dir' not in sys.argv, 'only a node fails'\n")
    assert "only a node fails" in project.run("cluster deploy", exits=78)
    assert charge(project) == START - 2
    project.write(source(1))
    printed = project.run("cluster deploy")
    assert " repaired\n" in printed, "a start was enough, so it is no new member"


def test_a_restart_refuses_another_signature_and_a_sole_voter_deploys_it(place):
    project = charged_once(place, 1)
    project.write(source(5).replace("def charge(self)", "def charge(self, note: str = '')"))
    assert "cluster deploy" in project.run("cluster restart", exits=78)
    project.run("cluster deploy")
    assert charge(project) == START - 6


def test_a_restart_refuses_an_edit_that_adds_nothing(place):
    project = charged_once(place, 1)
    project.write(source(5))
    for flags in ("", "--all-at-once"):
        printed = project.run(f"cluster restart {flags}", exits=78)
        assert "module bank has other source code" in printed
        assert "cluster deploy" in printed
    assert charge(project) == START - 2
    query = "    @zraft.query\n    def rest(self) -> int:\n        return self.balance\n"
    project.write(f"{source(1)}\n{query}")
    project.run("cluster restart")
    assert project.run("call Account.rest") == f"{START - 2}\n"


def test_a_restart_refuses_an_edited_library_of_the_same_version(place):
    library = "__version__ = '1.0'\nFEE = {}\n"
    project = charged_once(place, 1)
    (project.directory / "fees.py").write_text(library.format(1))
    project.write(f"import fees\n{source('fees.FEE')}")
    project.run("cluster deploy")
    (project.directory / "fees.py").write_text(library.format(50))
    assert "module fees has other source code" in project.run("cluster restart", exits=78)
    project.run("cluster deploy")
    assert charge(project) == START - 51


def test_a_counter_field_is_refused_in_a_deploy_but_starts_and_is_restored(place):
    project = charged_once(place, 1)
    with_counter = "    counts: dict[str, int] = __import__('collections').Counter()\n    balance:"
    project.write(source(1).replace("    balance:", with_counter, 1))
    assert "Account.counts cannot be replicated" in project.run("cluster deploy", exits=78)
    project.run("cluster down")
    project.run("cluster up --object bank:Account")
    project.run("cluster restart")
    assert charge(project) == START - 2
    project.run("backup save saved.zbak")
    project.run("cluster down --purge --yes")
    project.environ["ZRAFT_MACHINE_OBJECTS"] = "bank:Account"
    assert "Account.counts cannot be replicated" in project.run("cluster up", exits=78)
    project.run("backup restore saved.zbak -n 1 --yes")
    assert charge(project) == START - 3


def test_after_a_clean_stop_up_starts_with_another_signature_and_names_the_class(place):
    project = charged_once(place, 3)
    project.run("cluster down")
    project.write(source(5).replace("def charge(self)", "def charge(self, note: str = '')"))
    assert "zraft -C t call Account" in project.run("cluster up")
    assert project.run("call Account.charge note=new").strip() == str(START - 6)


def test_a_replay_with_an_edited_class_is_found_by_doctor_and_needs_the_flag(place):
    project = charged_once(place, 1)
    project.run("node kill n1")
    replay = f"doctor {place.directory} --replay"
    assert project.json(replay)["changed"] is None
    project.write(source(5))
    assert "changes results among the entries" in project.run(replay, exits=8)
    project.run("cluster up", exits=78)
    project.run("cluster up --accept-replay")
    assert charge(project) == START - 10
