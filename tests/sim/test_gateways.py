"""Simulated gateways read with witnesses, and the checks miss no rule of ADR 31."""

from functools import partial

import pytest

from tests.support.sim_worlds import MS, make_plan, make_world, reach, roles, run
from zraft.client.engine.confirmer_choice import ConfirmerChoice
from zraft.client.engine.core import ClientCore
from zraft.client.engine.home import HomeCore, _HomeChoice, _HomeConfirmation, _HomeTable
from zraft.client.engine.nodes import NodeTable
from zraft.client.engine.read_confirmation import ReadConfirmation
from zraft.node.server.ports import Limits
from zraft.node.server.reads.client_confirmed import ClientConfirmedReads
from zraft.protocol.client import Code
from zraft.testing.planted_bugs.patches import Patch, patched
from zraft.testing.sim.marks import WITH_GATEWAYS
from zraft.testing.sim.trace import Violation

_on_replies, _take = HomeCore.on_replies, ClientConfirmedReads.take


@pytest.mark.slow
def test_a_world_with_faults_holds_and_reaches_each_situation():
    faults = tuple((kind, 1.0) for kind in ("kill", "pause", "isolate", "transfer"))
    plan = partial(make_plan, gateways=True, faults=faults, fault_us=100 * MS)
    reach(WITH_GATEWAYS, lambda seed: plan(seed=seed), time_s=3.0)


# Each fault ends before an election would begin.


def pause(world, node):
    node.pause()
    run(world, 60)
    node.resume()


def pause_in_surveys(world, node):
    for client in world.clients:
        choice = client._core.confirmation.choice
        choice.survey_rounds = choice._pause_ms = choice._due_ms = 0
    pause(world, node)


def isolate(world, node):
    world.nemesis.isolate(node, 60 * MS)
    run(world, 60)


def starve(world, node):
    """Cut the link from the leader, without telling either of them."""
    link = world.network.links[world.nodes.leader().member_id][node.member_id]
    link.cuts += 1
    run(world, 60)
    link.cuts -= 1


def pause_beside_a_faulty_leader(world, node):
    """A leader that knows of a fault answers gateways after ReadIndex."""
    faults = world.nodes.leader().link_faults
    faults.isolate([node.member_id])
    pause(world, node)
    faults.heal()


def hit_followers(fault):
    world = make_world(gateways=True, clients=0, think_us=15 * MS)
    for node in roles(world)[1:] * 4:
        fault(world, node)
        run(world, 150)


def take_as_from_any_client(self, client, *arguments):
    self.links = None
    return _take(self, client, *arguments)


def recalling_none_with(code):
    def on_replies(self, key, cluster, replies, now_ms):
        is_trusted = key != self._home.key and all(reply.code == code for reply in replies)
        (ClientCore.on_replies if is_trusted else _on_replies)(self, key, cluster, replies, now_ms)

    return Patch(HomeCore, "on_replies", on_replies)


ANY_MAJORITY = Patch(_HomeConfirmation, "decide", ReadConfirmation.decide)
ANY_WITNESSES = Patch(_HomeChoice, "_choose", ConfirmerChoice._choose)
RULES = {
    "requests go home": (
        [Patch(_HomeTable, "route", NodeTable.route)],
        pause,
        "must stay|is done twice",  # a write that went elsewhere is recalled like a read
    ),
    "home is a witness": ([ANY_WITNESSES, ANY_MAJORITY], pause, "is silent"),
    "also in a survey": ([ANY_MAJORITY], pause_in_surveys, "is silent"),
    "no other answer counts": (
        [recalling_none_with(Code.OK)],
        pause_beside_a_faulty_leader,
        "is silent",
    ),
    "a faulty node declines": (
        [Patch(ClientConfirmedReads, "take", take_as_from_any_client)],
        isolate,
        "is isolated",
    ),
    "home has applied it": ([recalling_none_with(Code.UNCONFIRMED)], starve, "ahead of its node"),
}
"""For each rule: how to remove it, a fault that shows the loss, and what the checks then say."""


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("rule", RULES)
def test_each_rule_is_needed(rule):
    patches, fault, complaint = RULES[rule]
    hit_followers(fault)
    with patched(patches), pytest.raises(Violation, match=complaint):
        hit_followers(fault)


@pytest.mark.slow
def test_an_older_node_would_read_in_spite_of_its_isolation():
    def isolate_the_leader():
        world = make_world(
            gateways=True, clients=0, think_us=10 * MS, old_level=5, upgrade_us=10_000 * MS
        )
        isolate(world, world.nodes.leader())

    isolate_the_leader()
    with patched([ANY_WITNESSES]), pytest.raises(Violation, match="is isolated"):
        isolate_the_leader()


def read_while_home_applies_its_log_again():
    world = make_world(gateways=True, think_us=10 * MS, limits=Limits(apply_slice_ms=0))
    writer, *gateways = world.clients
    writer.quiesce()
    for client in gateways:
        client._kinds = (("get", 1.0),)
    run(world, 200)
    for client in gateways:
        client.quiesce()
    run(world, 200)
    home = roles(world)[1]
    home.crash(power=True)
    home._iteration_us = 2 * MS
    while home.server is None or not home.raft.leader_id:
        run(world, 1)
    client = gateways[home.member_id - 1]
    client.quiet = False
    client.start()
    run(world, 200)


@pytest.mark.slow
def test_what_an_earlier_process_of_home_applied_does_not_count():
    read_while_home_applies_its_log_again()
    remembering = Patch(HomeCore, "on_connected", ClientCore.on_connected)
    with patched([remembering]), pytest.raises(Violation, match="ahead of its node"):
        read_while_home_applies_its_log_again()
