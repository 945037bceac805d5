"""A random transaction workload, and conversions between histories and the store's encoding.

`zraft check run` and the simulator both use it. Requests are drawn in the history format
(`zraft.testing.checker.store_history`), so the checker sees exactly what was sent.
"""

from msgspec.structs import replace

from zraft.machine.kv import commands
from zraft.machine.kv.commands import Relation, Target
from zraft.machine.kv.results import (
    Event,
    KeyValue,
    RangeResult,
    Response,
    decode_get_result,
    decode_range_result,
    decode_txn_result,
)
from zraft.protocol.client import Consistency
from zraft.testing.checker.store_history import (
    Answer,
    Condition,
    Delete,
    Get,
    Item,
    Put,
    Scan,
    Step,
    Txn,
)
from zraft.testing.rng import RandomStream

PREFIX = "s"  # of all keys
KINDS = (("change", 70.0), ("get", 15.0), ("scan", 5.0), ("past", 10.0))
RECENT = 500  # revisions

_TARGETS = {
    "value": Target.VALUE,
    "version": Target.VERSION,
    "created": Target.CREATE_REVISION,
    "modified": Target.MOD_REVISION,
    "lease": Target.LEASE,
}
_RELATIONS = {
    "=": Relation.EQUAL,
    "!=": Relation.NOT_EQUAL,
    "<": Relation.LESS,
    ">": Relation.GREATER,
}


class TxnGenerator:
    """Draws requests over a few keys. Each value is written once; conditions are often true."""

    def __init__(self, draws: RandomStream, number: int, keys: int) -> None:
        self.lease = 0
        """The lease that half of its keys get, if there is one."""
        self.newest = 1
        """The newest revision that it has seen."""
        self._draws = draws
        self._number = number
        self._keys = keys
        self._values = 0
        self._seen: dict[str, Item] = {}

    def draw(self, process: str, invoke_ns: int) -> Txn:
        """Return the next request, as one whose outcome is unknown."""
        kind = self._draws.weighted(KINDS)
        txn = Txn(process=process, then=[], invoke_ns=invoke_ns, status="unknown")
        if kind == "change":
            return self._change(txn)
        if kind == "scan":
            return replace(txn, then=[Scan(PREFIX)])
        at_revision = (
            self.newest - self._draws.below(min(RECENT, self.newest)) if kind == "past" else 0
        )
        return replace(txn, then=[Get(self._key())], at=at_revision)

    def draw_guarded_put(self, process: str, invoke_ns: int, modified: dict[str, int]) -> Txn:
        """Return a write of Kubernetes: put a key if it was `modified` then, or else get it."""
        key = self._key()
        return Txn(
            process=process,
            conditions=[Condition("modified", key, "=", modified.get(key, 0))],
            then=[self._put(key)],
            otherwise=[Get(key)],
            invoke_ns=invoke_ns,
            status="unknown",
        )

    def _key(self) -> str:
        return f"{PREFIX}{self._draws.below(self._keys)}"

    def _put(self, key: str) -> Put:
        self._values += 1
        lease = self.lease if self._draws.chance(0.5) else 0
        return Put(key, f"{self._number}.{self._values}", lease)

    def _change(self, txn: Txn) -> Txn:
        draws = self._draws
        keys = list(dict.fromkeys(self._key() for _ in range(draws.between(1, 3))))
        conditions = [self._condition(key) for key in keys[: draws.below(3)]]
        steps: list[Step] = [self._put(keys[0])]
        steps += [Delete(key) if draws.chance(0.3) else self._put(key) for key in keys[1:]]
        steps.insert(
            draws.below(len(steps) + 1), Get(keys[-1])
        )  # reads the transaction's own writes
        others: list[Step] = [Get(key) for key in keys]
        if draws.chance(0.2):
            others.append(self._put(self._key()))
        return replace(txn, conditions=conditions, then=steps, otherwise=others)

    def _condition(self, key: str) -> Condition:
        item = self._seen.get(key)
        if item is None or item.value is None:
            return Condition("version", key, "=", 0)
        if self._draws.chance(0.5):
            return Condition("value", key, "=", item.value)
        return Condition("modified", key, "<", item.modified + 1)

    def learn(self, txn: Txn) -> None:
        """Update the cached keys from a transaction's result."""
        self.newest = max(self.newest, txn.revision)
        steps = txn.then if txn.succeeded else txn.otherwise
        for step, answer in zip(steps, txn.answers, strict=True):
            if isinstance(step, Get) and not txn.at:
                self._seen.pop(step.key, None)
            if isinstance(answer, list) and not txn.at:
                self._seen |= {item.key: item for item in answer}


def is_query(txn: Txn) -> bool:
    """Return whether a transaction only reads one thing, so that it need not be in the log."""
    return not txn.conditions and len(txn.then) == 1 and isinstance(txn.then[0], Get | Scan)


def encode(txn: Txn) -> tuple[bytes, Consistency]:
    """Return the request for a transaction."""
    first = txn.then[0]
    if is_query(txn):
        if isinstance(first, Scan):
            body = commands.encode_range(_range(first), txn.at)
        else:
            body = commands.encode_get(first.key.encode(), txn.at)
        return body, Consistency.LINEARIZABLE
    compares = [
        commands.Compare(
            _TARGETS[one.what],
            _RELATIONS[one.relation],
            one.key.encode(),
            one.operand.encode() if isinstance(one.operand, str) else one.operand,
        )
        for one in txn.conditions
    ]
    return commands.encode_txn(commands.Txn(compares, *_branches(txn))), Consistency.WRITE


def _branches(txn: Txn) -> tuple[list[commands.Operation], list[commands.Operation]]:
    match txn.then, txn.otherwise:
        case [Put(key, value, lease)], [Get(read)]:  # a guarded put, as the etcd gateway sends it
            put = commands.Set(key.encode(), value.encode(), lease)
            return [put], [commands.Range(read.encode(), None)]
        case _:
            return [*map(_operation, txn.then)], [*map(_operation, txn.otherwise)]


def _range(scan: Scan) -> commands.Range:
    start = scan.prefix.encode()
    return commands.Range(start, commands.prefix_end(start))


def _operation(step: Step) -> commands.Operation:
    match step:
        case Put(key, value, lease) if lease:
            return commands.Set(key.encode(), value.encode(), lease)
        case Put(key, value):
            return commands.Put(key.encode(), value.encode())
        case Delete(key):
            return commands.Delete(key.encode())
        case Get(key):
            return commands.Get(key.encode())
        case Scan():
            return _range(step)


def with_answer(txn: Txn, body: bytes, return_ns: int) -> Txn:
    """Return a transaction with its result; DecodeError if the reply is malformed."""
    succeeded, responses = True, list[Response]()
    if not is_query(txn):
        result = decode_txn_result(body)
        revision, succeeded, responses = result.revision, result.succeeded, result.responses
    elif isinstance(txn.then[0], Get):
        found = decode_get_result(body)
        revision, responses = found.revision, [found.item]
    else:
        page = decode_range_result(body)
        revision, responses = page.revision, [page]
    steps = txn.then if succeeded else txn.otherwise
    answers = [_answer(step, one) for step, one in zip(steps, responses, strict=True)]
    return replace(
        txn,
        succeeded=succeeded,
        answers=answers,
        revision=revision,
        return_ns=return_ns,
        status="ok",
    )


def _answer(step: Step, response: Response) -> Answer:
    if isinstance(response, KeyValue):
        return [_item(response)]
    if isinstance(response, RangeResult):
        return [_item(item) for item in response.items]
    if isinstance(step, Get):
        return []
    assert response is None or isinstance(response, int)
    return response


def _item(item: KeyValue) -> Item:
    key, value, created, modified, version, lease = item
    return Item(key.decode(), value.decode(), created, modified, version, lease)


def item_of(event: Event) -> Item:
    """Convert a watch event to the history format."""
    value = event.value.decode() if event.version else None
    created, version = event.create_revision, event.version
    return Item(event.key.decode(), value, created, event.revision, version, event.lease)
