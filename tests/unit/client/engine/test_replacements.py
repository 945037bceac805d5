"""A connection that stays silent gets a successor, and its late replies still count."""

from tests.support.client_shell import READ, Shell
from tests.support.witness_bench import WitnessBench
from zraft.client.engine.confirmer_choice import RECONNECT_MS
from zraft.protocol.client import Reply


def replacement_times(shell, for_ms):
    """Go from deadline to deadline; return when second connections were asked for."""
    began_ms, times = shell.now_ms, []
    while shell.now_ms < began_ms + for_ms:
        shell.turn()
        times += [shell.now_ms - began_ms for _ in shell.core.take_replacements()]
        shell.now_ms = min(shell.wake_ms(), began_ms + for_ms)
    return times


def test_second_connections_are_asked_for_ever_more_rarely():
    shell = Shell(1)
    shell.submit(timeout_ms=60_000)
    assert replacement_times(shell, 40_000) == [2500, 5500, 11_500, 23_500, 35_500]


def test_a_write_that_takes_two_seconds_costs_no_connection():
    shell = Shell(1)
    for _ in range(3):
        shell.submit()
        assert replacement_times(shell, 2400) == []
        shell.answer(shell.sent[-1])
        assert isinstance(shell.result(), Reply)


def test_a_plain_write_is_not_repeated_and_gets_its_answer_after_the_replacement():
    shell = Shell(1)
    shell.submit(timeout_ms=60_000)
    assert replacement_times(shell, 2600)
    (awaited,) = shell.core.on_replaced(1, shell.now_ms)
    assert (shell.turn(), awaited.done) == ([], False)
    shell.answer(shell.sent[0])
    assert isinstance(shell.result(), Reply)
    assert awaited.done


def test_requests_without_a_timer_of_their_own_move_to_the_new_connection():
    shell = Shell(1)
    shell.submit(READ, timeout_ms=60_000, target="n1")
    shell.core.subscribe(b"watch", wait_ms=2000, timeout_ms=60_000, now_ms=shell.now_ms)
    assert replacement_times(shell, 2600)
    shell.core.on_replaced(1, shell.now_ms)
    assert sorted(request.body for _, request in shell.turn()) == [b"body", b"watch"]


def test_a_witness_that_answers_no_survey_is_connected_again():
    bench = WitnessBench(3).warm_up()
    (key,) = bench.asked()
    witness = bench.client.nodes[key]
    connected_ms, bench.mute = witness.since_ms, {key}
    for _ in range(2 * RECONNECT_MS // 100):
        bench.exchange(100)
        bench.read()
    assert witness.since_ms >= connected_ms + RECONNECT_MS
