"""Naming the classes beside the store: settings are amended, and mistakes are explained."""

import os
import sys

import msgspec
import pytest

import zraft
from examples.bank import Bank
from tests.support.shop import Jobs, Shop
from zraft.cluster.provision.join import _with_own_objects
from zraft.config import Config, Machine, to_recorded
from zraft.errors import ConfigError
from zraft.inputs.settings import format_of
from zraft.machine.load import make_machine
from zraft.machine.object_settings import load_objects, with_objects
from zraft.protocol.supervisor import JoinOffer

SHOP, JOBS = "tests.support.shop:Shop", "tests.support.shop:Jobs"


@pytest.fixture
def elsewhere(tmp_path, monkeypatch):
    """Work in a directory whose module `moved_shop` has a class Shop of its own."""
    (tmp_path / "moved_shop.py").write_text(
        "from tests.support import shop\nclass Shop(shop.Shop): ...\nAlias = Shop\n"
    )
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    yield str(tmp_path.resolve())
    sys.modules.pop("moved_shop", None)


def test_classes_are_added_or_moved_and_never_dropped(elsewhere):
    both = with_objects(with_objects(Machine(), [Shop]), [JOBS, Jobs])
    assert (both.objects, load_objects(both)) == (f"{SHOP} {JOBS}", [Shop, Jobs])
    assert with_objects(both, [JOBS]) == with_objects(both, []) == both
    moved = with_objects(both, ["moved_shop:Shop"])
    assert moved.objects == f"moved_shop:Shop {JOBS}"
    assert moved.directory.split(os.pathsep) == [elsewhere, both.directory]
    assert format_of(to_recorded(Config(machine=both))) == 3


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ({"objects": ["shop"]}, "--object examples.inventory:Inventory"),
        ({"objects": ["no_shop:Shop"]}, "there is no module no_shop"),
        ({"objects": ["moved_shop:shops"]}, "--object moved_shop:Shop"),
        ({"objects": ["moved_shop:Alias"]}, "is another name for Shop"),
        ({"objects": [Shop, "moved_shop:Shop"]}, "have the same name"),
        ({"objects": [Bank]}, "Bank is not a subclass of zraft.Replicated"),
        ({"objects": [Shop()]}, "pass the class itself"),
        ({"objects": 3}, "3 is not a subclass of zraft.Replicated"),
        ({"machine": 3}, "nodes=3"),
        ({"machine": [Shop]}, r"objects=\[Shop\]"),
        ({"machine": Shop, "objects": [Jobs]}, f"no class can be added beside {SHOP}"),
    ],
)
def test_a_mistake_is_explained_before_anything_starts(elsewhere, arguments, said):
    with pytest.raises(ConfigError, match=said):
        zraft.start(**arguments)


@pytest.mark.parametrize("field", ["newest", "settings"])
def test_a_host_finds_the_classes_in_its_own_directory_or_does_not_join(elsewhere, field):
    def offer(names):
        fields = {"settings": {"machine": {"directory": "/of/the/inviter"}}, "newest": {}}
        fields[field].setdefault("machine", {})["objects"] = names
        return JoinOffer(name="c", cluster_id="", base=[], known=None, **fields)

    own = _with_own_objects(offer("moved_shop:Shop")).settings["machine"]
    assert own == {"objects": "moved_shop:Shop", "directory": elsewhere}
    with pytest.raises(ConfigError, match="there is no module no_shop"):
        _with_own_objects(offer("no_shop:Shop"))


def test_an_offer_means_the_same_with_its_settings_in_one_field_or_in_four():
    one = {"etcd": {"listen": "a:1"}, "replication": {"x": 1, "thrifty": True}, "metrics": {"y": 2}}
    whole = JoinOffer(name="c", cluster_id="", base=[], known=None, settings=one)
    split = msgspec.structs.replace(
        whole,
        settings={"replication": {"x": 1}},
        etcd={"listen": "a:1"},
        replication={"thrifty": True},
        newest={"metrics": {"y": 2}},
    )
    assert _with_own_objects(split) == _with_own_objects(whole) == whole


class Order:
    __pydantic_validator__ = object()  # every subclass of pydantic.BaseModel has one


class InAField(Shop):
    orders: dict[str, Order]


class InAnArgument(Shop):
    @zraft.command
    def place(self, order: Order | None) -> None: ...


@pytest.mark.parametrize("kind", [InAField, InAnArgument])
def test_a_pydantic_model_is_refused_with_advice_that_fits(kind):
    with pytest.raises(ConfigError, match="Order is a pydantic model") as refused:
        make_machine(kind, kind.__name__)
    assert refused.value.try_[0].startswith("declare a dataclass with the fields of Order")
