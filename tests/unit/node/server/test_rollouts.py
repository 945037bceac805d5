"""A hold that names its builds: when it ends, and what becomes of the members that miss that."""

import sqlite3

import pytest

from tests.support.deploys import COMMENT, FORMS, HIGHER_FEE, OTHER_SIGNATURE, Tills, migration
from zraft.errors import ConfigError, ControlError, MissedDeployError
from zraft.node.server.user_code import holds as holder
from zraft.testing.planted_bugs.catalog import planted

pytestmark = pytest.mark.slow

NEW_COLUMN = (
    migration("ALTER TABLE paid ADD tip INTEGER"),
    ("sum(amount)", "sum(amount) + count(tip)"),
)


@pytest.fixture
def form():
    return FORMS[0]


@pytest.fixture
def tills(form):
    tills = Tills(form)
    tills.first.transfer(1, now_ms=tills.now_ms)
    tills.run_for(200)
    assert tills.call("pay", 10) == 11
    yield tills
    tills.close()


def hold_for(tills, *edits):
    tills.install(*edits)
    tills.first.holds.hold([tills.build.fingerprint], now_ms=tills.now_ms)
    tills.run_for(1000)


def is_held(tills):
    return tills.first.replica.hold is not None


def test_a_deploy_of_the_same_build_ends_once_all_have_restarted(tills):
    hold_for(tills)
    tills.kill_and_start(2, 3)
    assert is_held(tills)
    tills.kill_and_start(1)
    assert (is_held(tills), tills.first.replica.rollout) == (False, None)


def test_a_renewal_discounts_the_processes_before_it(tills):
    hold_for(tills)
    tills.kill_and_start(2, 3)
    hold_for(tills)
    tills.kill_and_start(1)
    with pytest.raises(ControlError, match="too few members have restarted"):
        tills.release()


def test_new_processes_with_another_build_end_the_hold_only_after_ten_minutes(tills, monkeypatch):
    hold_for(tills, HIGHER_FEE)
    tills.install(COMMENT)
    tills.kill_and_start(1, 2, 3)
    assert is_held(tills)
    monkeypatch.setattr(holder, "MAX_HOLD_MS", 1000)
    assert (tills.call("read"), is_held(tills)) == (11, False)


@pytest.mark.parametrize("was_taken_over", [False, True])
def test_a_forgotten_hold_never_ends_with_abandoned_code(tills, monkeypatch, was_taken_over):
    hold_for(tills, HIGHER_FEE)
    if was_taken_over:
        tills.kill_and_start(2, 3)
        hold_for(tills)
        tills.stop(1)
    monkeypatch.setattr(holder, "MAX_HOLD_MS", 1000)
    tills.run_for(2000)
    assert is_held(tills) == was_taken_over


@pytest.mark.parametrize("edits", [(), (HIGHER_FEE,)], ids=["data file", "source"])
def test_silence_does_not_undo_a_restart(tills, monkeypatch, edits):
    hold_for(tills, *edits)
    tills.kill_and_start(3)
    tills.cut.add(3)
    monkeypatch.setattr(holder, "MAX_HOLD_MS", 1000)
    tills.run_for(2000)
    assert is_held(tills)


def test_a_forgotten_deploy_of_a_data_file_stays_because_a_restart_need_not_show(
    tills, monkeypatch
):
    tills.stop(3)
    hold_for(tills)
    tills.kill_and_start(3)  # with the new file, but without the hold in its log
    monkeypatch.setattr(holder, "MAX_HOLD_MS", 1000)
    tills.run_for(1000)
    assert is_held(tills)


def test_a_forgotten_deploy_of_another_build_ends_without_a_member_that_is_down(tills, monkeypatch):
    tills.stop(3)
    hold_for(tills, HIGHER_FEE)
    monkeypatch.setattr(holder, "MAX_HOLD_MS", 1000)
    tills.run_for(1000)
    assert not is_held(tills)


def test_a_deploy_can_give_up_only_while_no_member_that_answers_has_restarted(tills):
    hold_for(tills, HIGHER_FEE)
    tills.kill_and_start(3)
    with pytest.raises(ControlError, match="a member has restarted"):
        tills.first.holds.release(gives_up=True, now_ms=tills.now_ms)
    tills.stop(3)
    tills.run_for(1000)
    tills.first.holds.release(gives_up=True, now_ms=tills.now_ms)
    tills.run_for(200)
    assert not is_held(tills)


def deploy_without_node_3(tills, *edits):
    tills.down.add(3)
    hold_for(tills, *edits)
    tills.kill_and_start(1, 2)
    assert tills.first.replica.missed_rollout.missed_by == (3,)


def test_a_process_from_before_the_deploy_ends_and_the_next_one_serves(tills):
    deploy_without_node_3(tills)
    tills.down.clear()
    with pytest.raises(MissedDeployError):
        tills.run_for(1000)
    tills.kill_and_start(3)
    assert (tills.call("read", node=3), tills.servers[3].user_code.verifier.warnings) == (11, [])


@pytest.mark.parametrize("form", FORMS[2:3])
def test_a_process_that_lacks_the_deployed_migration_is_restarted_too(tills):
    deploy_without_node_3(tills, *NEW_COLUMN)
    tills.down.clear()
    with pytest.raises(MissedDeployError):
        tills.run_for(1000)
    tills.kill_and_start(3)
    assert tills.call("read", node=3) == 11


@pytest.mark.parametrize(("form", "edits"), [(FORMS[0], ()), (FORMS[2], NEW_COLUMN)])
@pytest.mark.parametrize("later", ["given up", "pending", "unnamed"])
def test_a_later_hold_does_not_forget_who_has_missed_a_deploy(tills, edits, later):
    deploy_without_node_3(tills, *edits)
    if later == "unnamed":
        tills.first.holds.hold(now_ms=tills.now_ms)
        tills.run_for(1000)
    else:
        hold_for(tills, *edits, COMMENT)
    if later != "pending":
        tills.first.holds.release(gives_up=True, now_ms=tills.now_ms)
        tills.run_for(1000)
    assert is_held(tills) == (later == "pending")
    tills.down.clear()
    with pytest.raises(MissedDeployError):
        tills.run_for(3000)


def test_a_deploy_may_return_to_the_code_of_a_member_that_has_missed_the_last(tills):
    deploy_without_node_3(tills, HIGHER_FEE)
    hold_for(tills)
    tills.kill_and_start(3, 3, 2, 1)
    assert (is_held(tills), tills.first.replica.missed_rollout) == (False, None)
    assert tills.call("pay", 1, node=3) == 13


def test_a_member_that_was_down_serves_with_the_deployed_code(tills):
    deploy_without_node_3(tills, HIGHER_FEE)
    tills.kill_and_start(3)
    assert (tills.call("pay", 1), tills.call("read", node=3)) == (17, 17)


def test_a_member_with_the_old_code_stops_at_each_start(tills):
    deploy_without_node_3(tills, HIGHER_FEE)
    tills.install()
    for _ in range(2):
        with pytest.raises(ConfigError, match="has missed the deploy"):
            tills.kill_and_start(3)


def test_a_member_that_has_caught_up_with_a_deploy_may_go_back_with_a_restart(tills):
    deploy_without_node_3(tills, COMMENT)
    tills.kill_and_start(3)
    tills.install()
    tills.kill_and_start(3)
    assert tills.call("read", node=3) == 11


@pytest.mark.parametrize("form", FORMS[2:], ids=str)
def test_no_query_meets_new_code_before_its_migration(tills):
    hold_for(tills, *NEW_COLUMN)
    tills.kill_and_start(2)
    assert tills.call("read", node=2) == 11
    tills.first.transfer(2, now_ms=tills.now_ms)
    tills.run_for(200)
    assert [tills.call("read", node=node) for node in tills.ids] == [11, "BUSY", 11]
    tills.kill_and_start(1, 3)
    assert tills.call("read", node=2) == 11


@pytest.mark.parametrize("form", FORMS[2:3])
def test_without_that_wait_a_query_fails(tills):
    with planted("query-before-its-migration"):
        hold_for(tills, *NEW_COLUMN)
        tills.kill_and_start(2)
        with pytest.raises(sqlite3.OperationalError, match="no such column: tip"):
            tills.call("read", node=2)


def test_classes_from_level_8_take_a_snapshot_that_allows_other_signatures():
    tills = Tills(FORMS[0], level=8)
    tills.call("pay", 10)
    tills._settings = tills._settings._replace(level=9)
    tills.kill_and_start(1, 2, 3)
    tills.run_for(1000)
    tills.install(OTHER_SIGNATURE)
    tills.kill_and_start(1, 2, 3)
    assert tills.call("pay", 10, "note") == 22
