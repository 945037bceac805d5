"""Records whose hooks set attributes that are no data. zraft 0.4 took them, so level 5 does."""

import sys

import pytest

import zraft
from tests.support.objects import Logged, class_from

SHOP = """
import attrs, functools, logging, pathlib, random, re, threading

@dataclass
class Job:
    name: str
    weight: float = 1.5
    due: datetime | None = None
    def __post_init__(self):
        self.weight *= 2
        self.runs = 0
        self.helper = {helper}
    def describe(self):
        return self.name

class Packed(msgspec.Struct, dict=True):
    text: str
    sizes: Sequence[int] = []
    def __post_init__(self):
        self.pattern = re.compile(self.text)

@attrs.define(slots=False, frozen=True)
class Frozen:
    text: str = attrs.field(converter=lambda text: text + "!")
    def __attrs_post_init__(self):
        object.__setattr__(self, "pattern", re.compile(self.text))

@dataclass
class Slotted:
    __slots__ = "text", "size", "pattern"
    text: str
    def __post_init__(self):
        self.size, self.pattern = len(self.text), re.compile(self.text)

@dataclass
class Folder:
    name: str
    children: list["Folder"] = field(default_factory=list)
    def __post_init__(self):
        for child in self.children:
            child.parent = self

class Counted:
    def __init__(self):
        self.count = 0

def new_job():
    return Job("a", 2, datetime(2030, 1, 1, tzinfo=ZoneInfo("Europe/Paris")))

class Shop(Replicated):
    things: list[{hint}]

    @command
    def run(self, code: str) -> None:
        exec(code, globals(), dict(self=self, it=self.things and self.things[0]))

    @query
    def ask(self, code: str) -> str:
        return repr(eval(code, globals(), dict(it=self.things[0])))

    @command
    def add(self, thing: {hint}) -> {hint}:
        self.things.append(thing)
        return thing
"""


def shop(hint, helper="None", level=5):
    return Logged(class_from(SHOP.format(hint=hint, helper=helper)), level)


def assert_like_the_plain_object(logged, new, change, question):
    plain = logged.kind()
    value = eval(new, vars(sys.modules["shop"]))
    assert repr(logged.proxy.add(value)) == repr(plain.add(value))
    for successor in (logged.restored, logged.replayed, logged.restored):
        plain.run(change)
        logged.proxy.run(change)
        logged.replica = successor()
        assert logged.proxy.ask(question) == plain.ask(question)


@pytest.mark.parametrize(
    ("helper", "question"),
    [
        ("re.compile(self.name)", "it.helper"),
        ("re.compile(self.name).match", "it.helper('a')"),
        ("threading.Lock()", "it.helper.locked()"),
        ("threading.RLock()", "it.helper.acquire(), it.helper.release()"),
        ("logging.getLogger(self.name)", "it.helper.name"),
        ("pathlib.Path(self.name)", "it.helper"),
        ("lambda: self.runs", "it.helper()"),
        ("{'describe': self.describe}", "it.helper['describe']()"),
        ("functools.partial(max, self.name)", "it.helper('b')"),
        ("Counted()", "it.helper.count"),
    ],
)
def test_a_helper_is_rebuilt_and_all_data_stays_exact(helper, question):
    change = "it.runs += 1; it.weight += 1"
    assert_like_the_plain_object(
        shop("Job", helper), "new_job()", change, f"it, it.runs, {question}"
    )


@pytest.mark.parametrize(
    ("hint", "new", "change", "question"),
    [
        ("Packed", "Packed('a', (1,))", "it.sizes += (2,)", "it, it.pattern"),
        ("Frozen", "Frozen('a')", "pass", "it, it.pattern"),
        ("Slotted", "Slotted('a')", "it.size += 1", "it, it.size, it.pattern"),
        (
            "Folder",
            "Folder('/', [Folder('a', [Folder('b')])])",
            "it.children.append(Folder('c')); it.children[-1].parent = it",
            "it, it.children[-1].parent is it, it.children[0].children[0].parent.name",
        ),
    ],
)
def test_it_works_for_each_kind_of_record(hint, new, change, question):
    assert_like_the_plain_object(shop(hint), new, change, question)


@pytest.mark.parametrize(
    ("helper", "change"),
    [
        ("Counted()", "it.helper.count += 1"),
        ("random.Random(1)", "it.helper.random()"),
        ("threading.Lock()", "it.helper.acquire()"),
        ("lambda: 1", "it.helper = lambda: 2"),
        ("re.compile(self.name)", "it.name = 'b'"),
        ("(letter for letter in 'ab') if self.name == 'b' else None", "self.things += [Job('b')]"),
    ],
)
def test_a_helper_that_the_hook_would_not_rebuild_is_refused(helper, change):
    logged = shop("Job", helper)
    logged.proxy.run("self.things.append(new_job())")
    with pytest.raises(zraft.CommandError, match=r"of the wrong type into things$"):
        logged.proxy.run(change)
    assert "Job.helper" in str(logged.bugs[-1].__cause__)


def test_a_hook_that_raises_while_it_rebuilds_undoes_the_command():
    logged = shop("Job", "re.compile(self.name)")
    with pytest.raises(zraft.CommandError, match=r"of the wrong type into things$"):
        logged.proxy.run("self.things.append(new_job()); self.things[0].name = '('")
    assert "unterminated subpattern" in str(logged.bugs[-1].__cause__)


def test_a_record_of_an_earlier_level_can_be_read_and_changed():
    logged = shop("Job", "threading.Lock()", level=4)
    logged.proxy.run("self.things.append(Job('a'))")
    logged.raise_to(5)
    weight = logged.proxy.ask("it.weight")
    logged.proxy.run("it.runs += 1")
    assert logged.proxy.ask("it.weight, it.runs, it.helper.locked()") == f"({weight}, 1, False)"
