"""Long queries on servers whose workers read real files, at the moment that a test chooses."""

import pytest
from msgspec import structs

from tests.support.deploys import COMMENT, DATABASE, Form, Tills
from zraft.core.messages import DigestReport
from zraft.machine.apply import INTERRUPTED, LONG_QUERY
from zraft.machine.base import CommandError
from zraft.machine.database import file_pins
from zraft.machine.database.file_pins import Answer
from zraft.machine.database.pinned_reader import PinnedReader
from zraft.machine.objects.addressed import encode_addressed
from zraft.machine.objects.calls import decode_result, encode_call
from zraft.machine.objects.classes import newest_methods
from zraft.node.server.members.timeouts import LONG_ENTRY_TIMEOUTS_MS
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.node.server.user_code.databases import long_queries
from zraft.protocol.client import Code, Consistency, Flag
from zraft.protocol.entries import pack
from zraft.protocol.follow_ups import FollowUp, HeldRequests, decode_held
from zraft.protocol.watched_queries import TOO_SLOW, WatchedQuery, decode_query_news

pytestmark = pytest.mark.slow

MORE = """
    @command
    def fill(self, size: int) -> None:
        self.db.execute("INSERT INTO paid VALUES (0, zeroblob(?))", (size,))
    @query
    def report(self, number: int = 0) -> int:
        return self.read()
    @query
    def report_at_random(self) -> int:
        return self.db.execute("SELECT random()").fetchone()[0]
"""
SOURCE = DATABASE.replace("amount INTEGER", "amount INTEGER, note BLOB") + MORE
BESIDE, ALONE = Form(SOURCE, is_beside=True), Form(SOURCE, is_beside=False)


class FakeWorker:
    """Every call of `report` is long, and its job runs when the test calls `finish`."""

    def __init__(self, kind):
        self.reader = PinnedReader(kind)
        self.is_missing = self.has_other_variables = False
        self.job = self.answer = None
        self.jobs = self.trials = 0

    @property
    def is_idle(self):
        return not self.is_missing and self.job is None

    def attempt(self, query, ctx, call):
        if b"report" in call:
            self.trials += 1
            raise CommandError(LONG_QUERY)
        return query(ctx, call)

    def check_variables(self):
        self.is_missing = self.has_other_variables

    def begin(self, job):
        self.job = job
        self.jobs += 1

    def cancel(self):
        self.job = self.answer = None

    def finish(self, answer=None):
        self.answer = answer or self.reader.run(self.job)

    def receive(self):
        answer = self.answer
        if answer is not None:
            self.cancel()
        return answer


class Nodes(Tills):
    def __init__(self, form, size):
        self.workers = {}
        self.loses_reports = False
        super().__init__(form, size)

    def worker(self, me):
        self.workers[me] = FakeWorker(self.kind)
        return self.workers[me]

    def _server(self, me, *arguments):
        server = super()._server(me, *arguments)
        on_message = server.on_message

        def receive(message, *, now_ms):
            if not (self.loses_reports and type(message) is DigestReport):
                on_message(message, now_ms=now_ms)

        server.on_message = receive
        return server

    @property
    def leaders_worker(self):
        return self.workers[self.leader()]

    def body(self, *arguments):
        call = encode_call(self.kind, newest_methods(self.kind)["report"], *arguments)
        return encode_addressed("Till", call) if self.form.is_beside else call

    def ask(self, *arguments, **options):
        request = self.send("report", *arguments, **options)
        self.run_for(20)
        return request

    def finish(self, node=None, answer=None):
        self.workers[node or self.leader()].finish(answer)
        self.run_for(20)

    def watch(self, seen=b""):
        body = pack(WatchedQuery(self.body(), seen))
        options = {"consistency": Consistency.LINEARIZABLE, "flags": Flag.WAIT | Flag.QUERY}
        request = self.request(self.leader(), body, **options)
        self.run_for(20)
        return request

    def news(self, request):
        """Return the value and the fingerprint that a watcher has got."""
        news = decode_query_news(self.only_answer(request).body)
        value = decode_result(self.kind, newest_methods(self.kind)["report"], news.result)
        return value, news.fingerprint


@pytest.fixture
def form():
    return BESIDE


@pytest.fixture
def size():
    return 3


@pytest.fixture
def nodes(form, size):
    nodes = Nodes(form, size)
    assert nodes.call("pay", 10) == 11
    yield nodes
    nodes.close()


both_forms = pytest.mark.parametrize("form", [BESIDE, ALONE], ids=["beside", "alone"])


@both_forms
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_writes_go_on_and_the_query_sees_the_state_at_its_start(nodes, role):
    node = getattr(nodes, role)()
    nodes.send("pay", 0)
    nodes.settle()  # its group is still open
    index = nodes.first.applied_index
    request = nodes.ask(node=node)
    assert nodes.call("fill", 5 << 20) is None  # more than it takes for a checkpoint of SQLite
    assert nodes.call("pay", 100) == nodes.call("read", node=node) == 113
    assert not nodes.answers[request]
    nodes.finish(node)
    assert nodes.result("report", request) == 12
    assert nodes.only_answer(request).index == index


def test_equal_requests_share_a_run_only_if_they_came_before_it(nodes):
    first = nodes.ask()
    nodes.call("pay", 0)
    later = [nodes.ask() for _ in range(3)]
    nodes.finish()
    assert nodes.result("report", first) == 11
    assert not any(nodes.answers[request] for request in later)
    nodes.finish()
    assert [nodes.result("report", request) for request in later] == [12] * 3
    assert (nodes.leaders_worker.jobs, nodes.leaders_worker.trials) == (2, 2)
    assert nodes.first.routing.waiting == 0


def test_a_stale_read_reports_the_time_of_its_run_as_age(nodes):
    request = nodes.request(nodes.leader(), nodes.body(), consistency=Consistency.STALE)
    nodes.run_for(3000)
    nodes.finish()
    assert nodes.result("report", request) == 11
    assert nodes.only_answer(request).staleness_ms >= 3000


def test_a_query_whose_caller_has_given_up_is_cancelled_or_never_starts(nodes):
    running, queued = nodes.ask(1, deadline_ms=300), nodes.ask(2, deadline_ms=100)
    patient = nodes.ask(3)
    nodes.run_for(500)
    assert {nodes.only_answer(request).code for request in (running, queued)} == {Code.UNAVAILABLE}
    nodes.finish()
    assert nodes.result("report", patient) == 11
    assert nodes.leaders_worker.jobs == 2


def test_a_full_queue_refuses_only_further_queries(nodes, monkeypatch):
    monkeypatch.setattr(long_queries, "MAX_QUEUED", 2)
    *taken, refused = (nodes.ask(number) for number in range(4))
    taken.append(nodes.ask(2))
    assert nodes.result("report", refused) == "BUSY"
    for _ in range(3):
        nodes.finish()
    assert [nodes.result("report", request) for request in taken] == [11] * 4


@pytest.mark.parametrize(
    ("limit", "value"),
    [("MAX_CHANGED_BYTES", 6 << 20), ("MAX_WAL_BYTES", 6 << 20), ("spare_bytes", lambda _: 1)],
    ids=["pages", "wal", "disk"],
)
def test_a_query_gives_way_to_writes_that_exceed_a_limit(nodes, monkeypatch, limit, value):
    request = nodes.ask()
    nodes.call("fill", 5 << 20)
    monkeypatch.setattr(file_pins, limit, value)
    assert not nodes.answers[request]
    nodes.call("fill", 5 << 20)
    assert nodes.result("report", request) == "UNAVAILABLE"
    assert nodes.leaders_worker.job is None
    assert nodes.call("pay", 0) == 12


def test_a_follower_lets_more_pages_change_than_a_leader(nodes, monkeypatch):
    monkeypatch.setattr(file_pins, "MAX_CHANGED_BYTES", 1)
    at_leader, at_follower = nodes.ask(), nodes.ask(node=nodes.follower())
    nodes.call("fill", 5 << 20)
    nodes.finish(nodes.follower())
    assert nodes.result("report", at_leader) == "UNAVAILABLE"
    assert nodes.result("report", at_follower) == 11


def overtake(nodes):
    """Write more than the limit, and then a row that only a node without a full pin applies."""
    for write in (("fill", 5 << 20), ("pay", 0)):
        request = nodes.send(*write)
        nodes.run_for(100)
    return request


@pytest.mark.parametrize(("size", "role"), [(1, "leader"), (3, "follower")])
def test_entries_wait_for_a_query_that_no_other_node_would_run_better(nodes, monkeypatch, role):
    monkeypatch.setattr(file_pins, "MAX_WAL_BYTES", 1)
    node = getattr(nodes, role)()
    server = nodes.servers[node]
    request = nodes.ask(node=node)
    write = overtake(nodes)
    assert bool(nodes.answers[write]) == (role == "follower")
    assert server.applied_index == server.raft.state.commit_index - 1
    assert not server.flush(now_ms=nodes.now_ms), "the node would spin"
    assert server.next_deadline_ms() > nodes.now_ms
    nodes.finish(node)
    assert (nodes.result("report", request), nodes.result("pay", write)) == (11, 12)
    assert nodes.call("read", node=node) == 12


@pytest.mark.parametrize("pause_ms", [0, long_queries.RETURN_MS])
def test_a_leader_does_not_send_away_a_query_that_comes_back_at_once(nodes, monkeypatch, pause_ms):
    monkeypatch.setattr(file_pins, "MAX_CHANGED_BYTES", 1)
    first = nodes.ask()
    overtake(nodes)
    assert nodes.result("report", first) == "UNAVAILABLE"
    nodes.run_for(pause_ms)
    second = nodes.ask()
    write = overtake(nodes)
    if not pause_ms:
        assert not nodes.answers[write]
        nodes.finish()
    assert nodes.result("report", second) == ("UNAVAILABLE" if pause_ms else 12)
    assert nodes.result("pay", write) == 13


@pytest.mark.parametrize("size", [1])
def test_entries_wait_no_longer_than_the_querys_caller(nodes, monkeypatch):
    monkeypatch.setattr(file_pins, "MAX_WAL_BYTES", 1)
    nodes.ask(deadline_ms=500)
    write = overtake(nodes)
    assert not nodes.answers[write]
    nodes.run_for(400)
    assert nodes.result("pay", write) == 12


def test_two_runs_on_one_state_draw_different_numbers(nodes):
    numbers = set()
    for _ in range(2):
        request = nodes.send("report_at_random")
        nodes.run_for(20)
        nodes.finish()
        numbers.add(nodes.result("report_at_random", request))
    assert len(numbers) == 2


def test_a_witnessed_read_is_tried_in_the_node_only_once(nodes):
    configuration = nodes.first.raft.state.configuration
    request = nodes.ask(flags=Flag.CLIENT_CONFIRMED, named=(0, configuration.index, 0))
    nodes.finish()
    assert (nodes.result("report", request), nodes.leaders_worker.trials) == (11, 1)


def test_a_node_that_is_cut_off_lets_the_client_try_another(nodes):
    def held():
        body = pack(FollowUp([], wants_answer=True))
        question = nodes.request(node, body, consistency=Consistency.QUESTION)
        return decode_held(nodes.only_answer(question).body)

    node = nodes.follower()
    request = nodes.ask(node=node, deadline_ms=60_000)
    assert held() == HeldRequests(in_work=[request])
    nodes.cut.add(node)
    nodes.run_for(1000)
    assert held() == HeldRequests(waiting=[request])


def test_an_answer_from_a_file_that_is_no_longer_lent_is_dropped(nodes):
    request = nodes.ask()
    nodes.leaders_worker.finish()
    nodes.first.replica.durables.databases[0].snapshot()
    assert nodes.result("report", request) == "UNAVAILABLE"


@both_forms
def test_a_snapshot_waits_for_one_query_and_not_for_the_next(nodes):
    first, second = nodes.ask(1), nodes.ask(2)
    snapshots = nodes.first.snapshots
    nodes.call("pay", 0)
    snapshots.request()
    nodes.run_for(200)
    assert snapshots.taken == 0
    nodes.finish()
    nodes.call("pay", 0)
    nodes.run_for(500)
    assert snapshots.taken == 1
    nodes.finish()
    assert [nodes.result("report", request) for request in (first, second)] == [11, 12]
    nodes.kill_and_start(node := nodes.leader())
    assert nodes.call("read", node=node) == 13


def test_a_snapshot_that_has_begun_needs_no_sync_beyond_that_of_the_query(nodes):
    sections = nodes.first.replica.checkpoint()
    request = nodes.ask()
    nodes.call("pay", 0)
    assert [*sections]
    nodes.finish()
    assert nodes.result("report", request) == 11


def test_a_restore_ends_the_query(nodes):
    node = nodes.follower()
    limits = Limits(snapshots=SnapshotLimits(min_log_bytes=1))
    nodes._settings = nodes._settings._replace(trailing_entries=0, trailing_bytes=0, held_bytes=0)
    for other in set(nodes.ids) - {node}:
        nodes.servers[other].replica.close()
        nodes.restart(other, limits)
        nodes.run_for(1000)
    nodes.first.transfer(next(iter(set(nodes.ids) - {node})), now_ms=nodes.now_ms)
    nodes.run_for(500)
    request = nodes.ask(node=node, deadline_ms=60_000)
    nodes.cut.add(node)
    for _ in range(10):
        nodes.call("pay", 0)
    nodes.cut.clear()
    nodes.run_for(2000)
    assert nodes.servers[node].snapshots.receiving.received_chunks
    assert nodes.result("report", request) == "UNAVAILABLE"
    again = nodes.ask(node=node)
    nodes.finish(node)
    assert nodes.result("report", again) == 21


def test_no_query_starts_from_unsettled_state(nodes):
    nodes.install(COMMENT)
    nodes.kill_and_start(nodes.follower())
    server = nodes.first
    (runner,) = server.replica.durables
    nodes.loses_reports = True
    stored_index = runner.stored_index
    nodes.send("pay", 0)
    nodes.run_for(20)
    request = nodes.ask()
    nodes.run_for(200)
    assert not server.user_code.verifier.is_settled()
    assert (nodes.leaders_worker.jobs, runner.stored_index) == (0, stored_index)
    nodes.loses_reports = False
    nodes.run_for(200)
    nodes.finish()
    assert nodes.result("report", request) == 12


def test_a_query_starts_between_the_writes_of_members_with_different_builds(nodes):
    nodes.install(COMMENT)
    nodes.kill_and_start(nodes.follower())
    request = nodes.send("report")
    for _ in range(20):
        nodes.send("pay", 0)
        nodes.step()
    assert nodes.leaders_worker.jobs == 1
    nodes.finish()
    assert 11 <= nodes.result("report", request) < 31


@pytest.mark.parametrize("is_running", [False, True])
def test_a_user_needs_the_right_when_the_run_begins_and_when_it_ends(nodes, is_running):
    guard, refusal = nodes.first.replica.guard, b""
    guard.query_refusal = lambda user, query: refusal
    other = nodes.ask(0 if is_running else 1)
    if is_running:
        nodes.finish()
    request = nodes.ask(2, flags=Flag(7 << 16))
    refusal = b"no right"
    nodes.finish()
    assert (nodes.only_answer(request).code, nodes.only_answer(request).body) == (5, refusal)
    assert nodes.result("report", other) == 11
    assert nodes.leaders_worker.jobs == 1 + is_running


def test_a_query_that_has_used_up_its_time_is_not_run_again(nodes):
    request = nodes.ask()
    nodes.finish(answer=Answer(Code.INVALID, INTERRUPTED.encode()))
    assert nodes.result("report", request) == nodes.call("report") == "INVALID"
    assert nodes.leaders_worker.trials == 1


def test_without_a_worker_the_node_runs_the_query_itself(nodes):
    first, second = nodes.ask(1), nodes.ask(2)
    nodes.leaders_worker.is_missing = True
    nodes.finish(answer=Answer(Code.INVALID, b"it has died"))
    assert [nodes.result("report", request) for request in (first, second)] == ["INVALID", 11]


def test_the_timeouts_grow_during_a_long_query_in_the_node(nodes, monkeypatch):
    server = nodes.first
    calls = server.user_code.inner_iterations.calls
    monkeypatch.setattr(type(calls), "elapsed_ms", 1000)
    calls.call(server.user_code.begin_inner_iteration, server, nodes.now_ms)
    assert server.raft.state.election_min_ms == LONG_ENTRY_TIMEOUTS_MS[0]


def test_a_query_runs_in_the_node_if_a_variable_has_changed_while_it_waited(nodes):
    first, second = nodes.ask(1), nodes.ask(2)
    nodes.leaders_worker.has_other_variables = True
    nodes.finish()
    assert [nodes.result("report", request) for request in (first, second)] == [11, 11]
    assert nodes.leaders_worker.jobs == 1


def test_a_node_that_stops_sends_its_callers_away_and_takes_its_snapshot(nodes):
    node, requests = nodes.leader(), [nodes.ask(1), nodes.ask(2)]
    nodes.first.prepare_stop()
    assert {nodes.only_answer(request).code for request in requests} == {Code.NOT_LEADER}
    nodes.first.finish_stop(now_ms=nodes.now_ms)
    nodes.stop(node)
    assert not nodes.servers[node].snapshots.lacks_calls


def test_a_node_whose_tables_are_damaged_does_not_finish_its_query(nodes):
    request = nodes.ask()
    nodes.first.routing.refuse_all()
    assert nodes.result("report", request) == "NOT_LEADER"
    assert nodes.leaders_worker.job is None


def test_the_query_of_a_connection_that_has_closed_is_cancelled(nodes):
    nodes.ask()
    nodes.first.routing.follow_ups.on_gone(b"client")
    nodes.run_for(20)
    assert (nodes.leaders_worker.job, nodes.first.routing.waiting) == (None, 0)


def test_a_worker_does_not_read_another_file_at_the_same_path(nodes):
    request = nodes.ask()
    worker = nodes.leaders_worker
    worker.job = structs.replace(worker.job, stored_index=worker.job.stored_index + 1)
    nodes.finish()
    assert nodes.result("report", request) == "UNAVAILABLE"


# Watched queries


@both_forms
def test_a_watcher_never_gets_a_result_from_before_its_request(nodes):
    early = nodes.watch()
    nodes.call("pay", 0)
    late = nodes.watch()
    nodes.finish()
    assert nodes.news(early)[0] == 11
    assert not nodes.answers[late]
    nodes.finish()
    assert nodes.news(late)[0] == 12


@both_forms
def test_a_long_watched_query_runs_again_only_after_a_change_and_then_is_too_slow(nodes):
    first = nodes.watch()
    nodes.finish()
    second = nodes.watch(nodes.news(first)[1])
    nodes.run_for(200)
    assert (nodes.leaders_worker.jobs, nodes.answers[second]) == (1, [])
    nodes.call("pay", 0)
    nodes.finish()
    value, seen = nodes.news(second)
    assert value == 12
    third = nodes.watch(seen)
    nodes.call("pay", 0)
    nodes.finish()
    assert nodes.only_answer(third).body.startswith(TOO_SLOW.encode())


def test_a_long_query_ends_the_quick_turns(nodes):
    nodes.run_for(3000)
    server = nodes.servers[nodes.leader()]
    assert server.allow_quick_iterations()
    nodes.request(nodes.leader(), nodes.body(), consistency=Consistency.STALE)
    server.flush_quickly(now_ms=nodes.now_ms)
    assert server.full_iteration_due_ms(nodes.now_ms) == nodes.now_ms
    nodes.settle()
    assert not server.allow_quick_iterations()
    nodes.leaders_worker.finish()
    nodes.settle()
    assert server.allow_quick_iterations()
