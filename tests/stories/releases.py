"""Releases from euros to cents, with one command aimed at one of their steps.

A step stops a node (`-3`), kills one (`!3`), starts one (`+3`), or is a method of `Release`.
"""

from contextlib import closing, suppress

from tests.support.deploys import CENTS, FORMS, Nodes
from zraft.cluster.backup.trial_process import run_due_migrations
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST
from zraft.machine.replica import Replica
from zraft.node.server.user_code.gate import START_MS

FAILS_ON_TWO_ROWS = "* 100", "* 100; CREATE UNIQUE INDEX u ON paid (amount); DROP INDEX u"
ROLLING = "-3 +3 -2 +2 -1 +1"
TOGETHER = "-3 -2 -1 +1 +2 +3"
PREPARE = "trial hold trial"
PLOTS = {
    "rolling": f"cents {PREPARE} {ROLLING}",
    "together": f"cents {PREPARE} {TOGETHER}",
    "killed": f"cents {PREPARE} !3 !2 !1 +1 +2 +3",
    "rolling-back": f"cents {PREPARE} -3 +3 -2 +2 euros hold -2 +2 -3 +3",
    "together-back": f"cents {PREPARE} -3 -2 -1 +3 euros -3 +1 +2 +3",
    "rolling-failing": f"failing {PREPARE} {ROLLING}",
    "together-failing": f"failing {PREPARE} {TOGETHER}",
}


def steps_of(plot, *, prepares):
    return [step for step in PLOTS[plot].split() if prepares or step not in PREPARE.split()]


class Release(Nodes):
    def __init__(self):
        self.is_refused = False
        super().__init__(FORMS[2], 3, NEWEST.number)
        self.old_kind = self.kind

    def install(self, *edits):
        super().install(*edits)
        self.kind = self.old_kind  # the clients are upgraded last

    def euros(self):
        self.install()

    def cents(self):
        self.install(*CENTS)

    def failing(self):
        self.install(*CENTS, FAILS_ON_TWO_ROWS)

    def hold(self):
        self.first.holds.hold([self.build.fingerprint], now_ms=self.now_ms)
        self.run_for(500)

    def trial(self):
        with closing(Replica(KV(), objects=self.objects)) as copy:
            copy.restore(self.first.replica.applied, iter(self.first.replica.snapshot()))
            self.is_refused = bool(run_due_migrations(copy))
        if self.is_refused:
            self.first.holds.release(gives_up=True, now_ms=self.now_ms)

    def take(self, step):
        if step[0] in "+-":
            (self.start if step[0] == "+" else self.stop)(int(step[1]))
        elif step[0] == "!":
            self.down.add(int(step[1]))
        else:
            getattr(self, step)()

    def deploy(self):
        self.hold()
        self.kill_and_start(*self.ids)

    @property
    def database(self):
        return self.first.replica.durables.databases[0]


def play(plot, leader, aim, *, prepares):
    """Send the command after the step with the index `aim`, and tell if the rows are right."""
    with closing(Release()) as nodes:
        # With a trial, it is the aimed command that makes the migration fail.
        count = 1 if prepares else 2
        for _ in range(count):
            nodes.call("pay", 4)
        nodes.lead(leader)
        request = 0
        for index, step in enumerate(steps_of(plot, prepares=prepares)):
            nodes.take(step)
            nodes.run_for(500 if plot.startswith("rolling") else 10)
            if index == aim:
                # Right after a stop, a leader still appends. After a start, it pauses anyway.
                nodes.run_for(START_MS if step[0] == "+" else 0)
                with suppress(AssertionError):  # no leader
                    request = nodes.send("pay", 4)
                nodes.run_for(100)
            if nodes.is_refused:
                break
        nodes.run_for(2000)
        if nodes.first.replica.hold:  # as --finish does
            nodes.deploy()
        if plot.endswith("failing") and nodes.database.version == 1:
            nodes.cents()
            nodes.deploy()

        assert not nodes.exits
        assert nodes.database.version == (1 if plot.endswith("back") else 2)
        assert isinstance(nodes.call("pay", 4), int), "commands run again"
        rows = nodes.database._file.tables.sqlite.execute("SELECT amount FROM paid").fetchall()
        assert len(rows) >= count + len(nodes.results_of(request)) + 1
        return {*rows} == {(5 if plot.endswith("back") else 500,)}
