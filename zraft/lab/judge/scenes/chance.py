"""The scene with random faults."""

from collections.abc import Iterable

from zraft.lab.judge.director import Director
from zraft.lab.judge.record import Message
from zraft.testing.rng import RandomStream

RANDOM_ROUNDS = 10
CALLS_PER_ROUND = 10


def random_faults(d: Director) -> None:
    """Rounds of requests, each under a random fault, on a network that loses and reorders."""
    draws, luck = (RandomStream(d.knowledge.seed, name) for name in ("faults", "messages"))
    d.begin()

    def delays(message: Message) -> Iterable[int]:
        copies = luck.weighted([(0, 1), (1, 18), (1 if message.raft is None else 2, 1)])
        longest_ms = d.pace.timeout_ms * (2 if luck.chance(0.03) else 0.05)
        return [luck.below(int(longest_ms)) for _ in range(copies)]

    d.tell("lossy", seed=d.knowledge.seed)
    keys = []
    with d.delaying(delays):
        for number in range(RANDOM_ROUNDS):
            if number % 3 == 0:  # many writes with unknown outcomes make one key hard to check
                keys.append(d.new_key())
            _random_fault(d, draws)
            for _ in range(CALLS_PER_ROUND):
                _random_call(d, draws, keys[-1])
                d.linger(0.2)
    d.heal()
    d.audit(d.names)
    for key in keys:
        d.demand(d.names, {"type": "read", "key": key})


def _random_fault(d: Director, draws: RandomStream) -> None:
    nodes = draws.shuffled(d.names)
    kind = draws.pick(["heal", "leader", "split", "split", "links", "restart", "restart"])
    links = [(a, b) for a in d.names for b in d.others(a) if draws.chance(0.3)]
    if kind == "leader":
        d.isolate(d.leader)
    elif kind == "split":
        d.split(nodes[:2])
    elif kind == "links":
        d.tell("links", links=", ".join(f"{a}→{b}" for a, b in links) or "–")
        d.cluster.rewire(links)
    elif kind == "restart" and d.knowledge.survives_kills:
        d.restart(*sorted({d.leader, nodes[0]}))
    else:
        d.heal()


def _random_call(d: Director, draws: RandomStream, key: int) -> None:
    anywhere, kind = draws.pick(d.names), draws.pick(["read", "read", "write", "write", "cas"])
    node = d.leader if draws.chance(0.6) else anywhere
    calls = reversed(d.cluster.clients.calls.values())
    last = next(call.value for call in calls if call.status == "ok" and call.value is not None)
    if kind == "read":
        d.ask(node, key)
    elif kind == "write":
        d.offer(node, key)
    else:
        body = {"type": "cas", "key": key, "from": last, "to": next(d.knowledge.values)}
        d.cluster.call(node, body)
