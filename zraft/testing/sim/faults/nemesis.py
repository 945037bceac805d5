"""Fault injection at random times, with the kinds of faults that the plan enables.

Faults overlap freely, and each one ends automatically. `hits` counts faults that really happened,
so that a run without faults does not count as a test of faults.
"""

from collections import Counter
from collections.abc import Callable

from zraft.core.model import NOBODY, MemberId, Role
from zraft.testing.sim.env.network import Link
from zraft.testing.sim.env.node import SimNode
lazy from zraft.testing.sim.env.network import Network
lazy from zraft.testing.sim.faults.clients import ClientFaults
lazy from zraft.testing.sim.faults.hosts import Hosts
lazy from zraft.testing.sim.faults.rollbacks import Rollbacks
lazy from zraft.testing.sim.faults.stale_members import StaleMembers
lazy from zraft.testing.sim.faults.wipes import Wipes
lazy from zraft.testing.sim.scene import Scene

CHANCE_SECOND_STOP = 0.3
"""The probability that an operator requests a stop a second time."""
SECOND_STOP_US = 20_000
BACKLOG_TIMEOUTS = (1, 5)
IDLE_TIMEOUTS = (3, 6)
"""The shortest and the longest backlog and idle stretch, in election timeouts."""
CHANCE_HAND_BACK = 0.6  # during a backlog
POLL_US = 5_000
POLLS = 100
"""How often a fault looks for the moment that it waits for, before it gives up."""


class SimNemesis:
    """Schedules faults, chooses their targets and injects them."""

    def __init__(
        self,
        scene: Scene,
        network: Network,
        wipes: Wipes,
        hosts: Hosts,
        stale_members: StaleMembers,
        clients: ClientFaults,
        rollbacks: Rollbacks,
    ) -> None:
        self._scheduler = scene.scheduler
        self._reach = scene.reach
        self._note = scene.note
        self._ids = scene.ids
        self._plan = scene.plan
        self._nodes = scene.nodes
        self._network = network
        self._members = scene.members
        self._wipes = wipes
        self._topology = scene.topology
        self._stale_members = stale_members
        self._draws = scene.draws("nemesis")
        self._stop_rng = scene.draws("patience of operators")
        self.active = False
        self.hits: Counter[str] = Counter()
        self._do: dict[str, Callable[[], bool]] = {
            "kill": lambda: self._kill(power=False),
            "power": lambda: self._kill(power=True),
            "crash-at-step": self._crash_at_step,
            "outage": self._outage,
            "back-alone": self._back_alone,
            "pause": self._pause,
            "stall": self._stall,
            "stall-turn": self._stall_iteration,
            "isolate": self._isolate,
            "partition": self._partition,
            "one-way": self._one_way,
            "bridge": self._bridge,
            "cut-link": self._cut_link,
            "bad-links": self._bad_links,
            "clock-jump": self._clock_jump,
            "wrong-hint": self._wrong_hint,
            "campaign": self._campaign,
            "step-down": self._step_down,
            "disk-error": self._disk_error,
            "stop": self._stop,
            "transfer": self._transfer,
            "wipe": self._wipe,
            "roll-back": lambda: self._outdate(rollbacks.roll_back),
            "shorten": lambda: self._outdate(rollbacks.shorten),
            "host-power": lambda: self._inject_on_host(hosts.lose_power),
            "cut-wire": lambda: self._inject_on_host(hosts.cut_wire),
            "firewall": lambda: self._inject_on_host(hosts.wall_off),
            "sleep": self._sleep,
            "backlog": self._backlog,
            "hand-back": self._hand_back,
            "slow-client": lambda: self._inject_on_node(clients.slow_down),
            "cut-client": lambda: self._inject_on_node(clients.cut),
            "dead-client": lambda: self._inject_on_node(lambda node, _: clients.silence(node)),
            "dead-forward": lambda: self._inject_on_node(lambda node, _: self._silence(node)),
            "idle": lambda: clients.idle(self._timeouts_us(IDLE_TIMEOUTS)),
            "bulk-delete": lambda: clients.delete_many(lambda: self._hit_long_entry(POLLS)),
        }

    def start(self) -> None:
        """Start injecting faults."""
        self.active = True
        self._plan_next()

    def _plan_next(self) -> None:
        gap_us = 1 + self._draws.exponential(self._plan.fault_gap_us)
        self._scheduler.after(gap_us, self._inject)

    def _inject(self) -> None:
        if not self.active:
            return
        self._inject_kind(self._draws.weighted(self._plan.faults))
        self._plan_next()

    def _inject_kind(self, kind: str) -> None:
        if self.active and self._do[kind]():
            self.hits[kind] += 1
            self._scheduler.events += 1

    # Targets

    def _victim(self) -> SimNode | None:
        """Return a running node, often the leader."""
        leader = self._nodes.leader()
        if leader is not None and self._draws.chance(self._plan.aims_at_leader):
            return leader
        running = self._nodes.up()
        return self._draws.pick(running) if running else None

    def _length_us(self) -> int:
        return 1000 + self._draws.exponential(self._plan.fault_us)

    def _timeouts_us(self, bounds: tuple[int, int]) -> int:
        timeout_us = self._plan.settings.election_max_ms * 1000
        return self._draws.between(bounds[0] * timeout_us, bounds[1] * timeout_us)

    # Processes

    def _kill(self, *, power: bool) -> bool:
        node = self._victim()
        if node is None or node.busy_us > self._scheduler.now_us:
            return False  # in the middle of an iteration: crash-at-step does that
        node.crash(power=power)
        return True

    def _crash_at_step(self) -> bool:
        """Crash a process between two steps of a flush or, if it is down, of its next start."""
        nodes = self._nodes.values()
        down = [node for node in nodes if node.server is None and not node.is_wiped]
        node = self._draws.pick(down) if down and self._draws.chance(0.5) else self._victim()
        if node is None:
            return False
        if node.server is not None and self._draws.chance(0.5):
            node.crash_trigger.arm(1, power=True, at_sync=True)
            return True
        most = 3 if node.server is None else 9
        node.crash_trigger.arm(self._draws.between(1, most), power=self._draws.chance(0.6))
        return True

    def _outage(self) -> bool:
        """Cut the power of a majority of the nodes, or of all."""
        nodes = self._draws.shuffled(list(self._nodes.values()))
        count = len(nodes) if self._draws.chance(0.5) else len(nodes) // 2 + 1
        for node in nodes[:count]:
            if node.server is None:
                continue
            if node.busy_us > self._scheduler.now_us:
                node.crash_trigger.arm(1, power=True, at_sync=self._draws.chance(0.5))
            else:
                node.crash(power=True, how="outage")
        return True

    def _back_alone(self) -> bool:
        """Kill a node, and keep it from the others until well after it has started again."""
        node = self._victim()
        if node is None or node.busy_us > self._scheduler.now_us:
            return False
        node.crash(power=False)
        return self.isolate(node, self._plan.down_us + self._length_us())

    def _wipe(self) -> bool:
        """Wipe the disk of a voter, often the leader; it may be down already."""
        wipes = self._wipes
        voters = [self._nodes[member] for member in self._members.newest.voters]
        leader = self._draws.chance(self._plan.aims_at_leader)
        node = (self._nodes.leader() if leader else None) or self._draws.pick(voters)
        if node.busy_us > self._scheduler.now_us or not wipes.may_wipe(node.member_id):
            return False
        if not self._stale_members.can_spare(node.member_id):
            return False
        wipes.inject(node)
        return True

    def _outdate(self, inject: Callable[[SimNode], bool]) -> bool:
        node = self._victim()
        return node is not None and inject(node)

    def _pause(self) -> bool:
        node = self._victim()
        if node is None or node.paused:
            return False
        led = node.raft.role is Role.LEADER
        node.pause()
        node.was_paused = led
        self._note(f"pause {node.member_id}")
        self._scheduler.after(self._length_us(), self._resume, node, node.incarnation)
        return True

    def _resume(self, node: SimNode, incarnation: int) -> None:
        if node.server is not None and node.incarnation == incarnation and node.paused:
            self._note(f"resume {node.member_id}")
            node.resume()

    def _stall(self) -> bool:
        """Delay a node's next sync."""
        node = self._victim()
        if node is None:
            return False
        node.next_sync_us += self._length_us()
        return True

    def _stall_iteration(self) -> bool:
        """Stall a node's next iteration with messages, after it has read the clock.

        It does not aim at the leader, since followers give the promises.
        """
        if not (running := self._nodes.up()):
            return False
        node = self._draws.pick(running)
        node.next_stall_us = self._draws.between(1000, self._plan.settings.election_max_ms * 1000)
        return True

    def _disk_error(self) -> bool:
        node = self._victim()
        if node is None:
            return False
        node.crash_trigger.arm(self._draws.between(1, 4), error=True)
        return True

    def _stop(self) -> bool:
        node = self._victim()
        if node is None or not node.is_idle:
            return False
        node.stop()
        if self._stop_rng.chance(CHANCE_SECOND_STOP):
            again_us = self._stop_rng.below(SECOND_STOP_US)
            self._scheduler.after(again_us, self._stop_again, node, node.incarnation)
        return True

    def _stop_again(self, node: SimNode, incarnation: int) -> None:
        if node.incarnation == incarnation:
            node.stop()

    # Links

    def _cut(self, links: list[Link], why: str, length_us: int = 0) -> bool:
        if not links:
            return False
        for link in links:
            link.cuts += 1
        self._note(f"cut {' '.join(f'{link.src}->{link.dst}' for link in links)}  # {why}")
        self._scheduler.after(length_us or self._length_us(), self._heal, links)
        return True

    def _heal(self, links: list[Link]) -> None:
        for link in links:
            link.cuts = max(0, link.cuts - 1)
        self._note(f"mend {' '.join(f'{link.src}->{link.dst}' for link in links)}")

    def _isolate(self) -> bool:
        node = self._victim()
        return node is not None and len(self._ids) > 1 and self.isolate(node, self._length_us())

    def isolate(self, node: SimNode, length_us: int) -> bool:
        """Cut all links of a node. It knows of that, as of an injected fault; of other cuts not."""
        fault = node.link_faults.isolate()
        self._scheduler.after(length_us, node.link_faults.heal, fault.fault_id)
        links = [x for x in self._network.all_links() if node.member_id in {x.src, x.dst}]
        return self._cut(links, "isolate", length_us)

    def _partition(self) -> bool:
        """Split the nodes into two groups that cannot reach each other."""
        side = {member_id: self._draws.chance(0.5) for member_id in self._ids}
        links = self._network.all_links()
        return self._cut([x for x in links if side[x.src] != side[x.dst]], "partition")

    def _one_way(self) -> bool:
        """Cut either the incoming or the outgoing links of a node."""
        node = self._victim()
        if node is None:
            return False
        incoming = self._draws.chance(0.5)
        links = self._network.all_links()
        me = node.member_id
        return self._cut([x for x in links if (x.dst if incoming else x.src) == me], "one-way")

    def _bridge(self) -> bool:
        """Split the nodes into two groups, with one node connected to both."""
        ids = self._draws.shuffled(self._ids)
        if len(ids) < 3:
            return False
        bridge, left = ids[0], ids[1 : 1 + len(ids) // 2]
        group: dict[MemberId, int] = {i: int(i in left) for i in ids if i != bridge}
        links = self._network.all_links()
        return self._cut(
            [x for x in links if bridge not in {x.src, x.dst} and group[x.src] != group[x.dst]],
            "bridge",
        )

    def _cut_link(self) -> bool:
        links = self._network.all_links()
        return self._cut([self._draws.pick(links)] if links else [], "link")

    def _bad_links(self) -> bool:
        """Make all links, or one node's, drop, duplicate, delay and reorder messages for a time."""
        draws, network = self._draws, self._network
        node = self._victim() if draws.chance(0.5) else None
        chosen = [
            x for x in network.all_links() if node is None or node.member_id in {x.src, x.dst}
        ]
        drop, duplicate = draws.pick((0.0, 0.1, 0.5)), draws.pick((0.0, 0.3))
        reorder, extra_us = draws.pick((0.0, 0.3)), draws.pick((0, 10_000, 100_000))
        for link in chosen:
            link.drop, link.duplicate, link.reorder = drop, duplicate, reorder
            link.extra_us = extra_us
        self._note(f"bad-links drop={drop} duplicate={duplicate} reorder={reorder} us={extra_us}")
        # Looked up only then, because the healing replaces it.
        self._scheduler.after(self._length_us(), lambda: network.reset_links())  # noqa: PLW0108
        return bool(chosen)

    def _backlog(self) -> bool:
        """Make the frames on one link, the leader's if there is one, late by several timeouts.

        Often leadership also leaves and returns meanwhile: an old message is most misleading when
        its sender and its receiver have the same roles again.
        """
        draws, leader = self._draws, self._nodes.leader()
        links = [link for link in self._network.all_links() if not link.backlog.delay_us]
        if leader is not None:
            outgoing = draws.chance(0.75)
            links = [x for x in links if (x.src if outgoing else x.dst) == leader.member_id]
        if not links:
            return False
        link = draws.pick(links)
        link.backlog.delay_us = self._timeouts_us(BACKLOG_TIMEOUTS)
        self._note(f"backlog {link.src}->{link.dst} us={link.backlog.delay_us}")
        self._scheduler.after(self._length_us(), self._end_backlog, link)
        if draws.chance(CHANCE_HAND_BACK):
            self._scheduler.after(
                draws.below(link.backlog.delay_us // 2), self._inject_kind, "hand-back"
            )
        return True

    def _end_backlog(self, link: Link) -> None:
        link.backlog.delay_us = 0
        self._note(f"no-backlog {link.src}->{link.dst}")

    # Clients

    def _inject_on_node(self, inject: Callable[[MemberId, int], bool]) -> bool:
        node = self._victim()
        return node is not None and inject(node.member_id, self._length_us())

    def _silence(self, leader: MemberId) -> bool:
        """Silence the connections on which the other nodes forward to one, permanently."""
        self._note(f"dead-forward {leader}")
        for node in self._nodes.up():
            node.clients.silence(leader, lambda: self._reach("dead_forwarding_replaced"))
        return True

    def _hit_long_entry(self, polls: int) -> None:
        """Wait for a node in the middle of an entry; crash it there, or inject any fault."""
        if not self.active or not polls:
            return
        for node in self._draws.shuffled(self._nodes.up()):
            if node.server is not None and node.server.replica.is_mid_entry:
                if self._draws.chance(0.5):
                    self._scheduler.at(
                        node.local_us, self._crash_after_iteration, node, node.incarnation
                    )
                else:
                    self._inject_kind(self._draws.weighted(self._plan.faults))
                return
        self._scheduler.after(POLL_US, self._hit_long_entry, polls - 1)

    def _crash_after_iteration(self, node: SimNode, incarnation: int) -> None:
        if self.active and node.incarnation == incarnation:
            node.crash(power=self._draws.chance(0.5))

    # Hosts

    def _inject_on_host(self, inject: Callable[[int, int], bool]) -> bool:
        node, host_of = self._victim(), self._topology.host_of
        return node is not None and inject(host_of[node.member_id], self._length_us())

    def _sleep(self) -> bool:
        node = self._victim()
        return node is not None and self._stale_members.inject(node)

    # Clocks, hints, operators

    def _clock_jump(self) -> bool:
        node = self._victim()
        if node is None or self._plan.settings.lease:
            return False  # leases rely on clocks, so a jump would break them
        ahead_us = self._length_us()
        node.clock.jump(ahead_us)
        node.overshoot_us += ahead_us
        self._note(f"clock-jump {node.member_id} {ahead_us}us")
        node.maybe_iteration()
        return True

    def _wrong_hint(self) -> bool:
        """Send false peer-down hints about a running leader."""
        leader = self._nodes.leader()
        if leader is None:
            return False
        for node in self._nodes.up():
            if node is not leader and self._draws.chance(0.7):
                self._note(f"peer-down {node.member_id} {leader.member_id}  # wrong")
                self._reach("hint_wrong")
                node.on_down(leader.member_id, leader.incarnation)
        return True

    def _campaign(self) -> bool:
        running = [node for node in self._nodes.up() if node.is_idle]
        if not running:
            return False
        node = self._draws.pick(running)
        server = node.server
        assert server is not None
        self._note(f"campaign {node.member_id}")
        server.campaign(now_ms=node.clock.local_ms(self._scheduler.now_us))
        node.maybe_iteration()
        return True

    def _step_down(self) -> bool:
        leader = self._nodes.leader()
        if leader is None or not leader.is_idle:
            return False
        server = leader.server
        assert server is not None
        self._note(f"step-down {leader.member_id}")
        server.step_down(now_ms=leader.clock.local_ms(self._scheduler.now_us))
        leader.maybe_iteration()
        return True

    def _transfer(self) -> bool:
        """Transfer leadership, to a chosen member or to any."""
        leader = self._nodes.leader()
        if leader is None or not leader.is_idle:
            return False
        return self._hand_over(leader, self._draws.pick((NOBODY, *self._ids)))

    def _hand_back(self) -> bool:
        """Transfer leadership, and return it to the same node as soon as another one leads."""
        leader = self._nodes.leader()
        if leader is None or not leader.is_idle or not self._hand_over(leader, NOBODY):
            return False
        self._scheduler.after(POLL_US, self._return_leadership, leader, POLLS)
        return True

    def _return_leadership(self, former: SimNode, polls: int) -> None:
        if not self.active or not polls:
            return
        leader = self._nodes.leader()
        if leader is not None and leader is not former and leader.is_idle:
            self._hand_over(leader, former.member_id)
        else:
            self._scheduler.after(POLL_US, self._return_leadership, former, polls - 1)

    def _hand_over(self, leader: SimNode, target: MemberId) -> bool:
        server = leader.server
        assert server is not None
        self._note(f"transfer {leader.member_id} to={target}")
        now_ms = leader.clock.local_ms(self._scheduler.now_us)
        begun = server.transfer(target, now_ms=now_ms) is None
        leader.maybe_iteration()
        return begun
