"""Advice that stops, deletes or rekeys something acts on its own cluster and host."""

import ast
import re
from pathlib import Path

import pytest

from zraft.errors import ZraftError
from zraft.topology.advice import HARMFUL, Advisor

ROOT = Path(__file__).parents[3]
SHOP = Advisor("shop")

PASSED_ON = {
    "zraft/cli/commands/cluster/lifecycle.py:down",
    "zraft/cli/commands/kv/admin.py:compact",
    "zraft/cli/commands/kv/txn_parts.py:add_operation",
    "zraft/cli/render/node_faults.py:explain_node_fault",
    "zraft/cli/shared/users.py:_explained",
    "zraft/client/engine/outcomes.py",
    "zraft/client/engine/outcomes.py:_full",
    "zraft/cluster/connect/credentials.py:revoke_command",
    "zraft/cluster/health/failures.py",
    "zraft/cluster/health/failures.py:divergence_advice",
    "zraft/cluster/health/failures.py:lost_data_advice",
    "zraft/cluster/health/problems/codes.py",
    "zraft/cluster/health/problems/hosts.py:_files",
    "zraft/cluster/health/problems/hosts.py:_silent_nodes",
    "zraft/cluster/health/problems/state.py:_divergence",
    "zraft/cluster/health/replicas.py:store_text",
    "zraft/cluster/lifecycle/lost_files.py:_cure",
    "zraft/cluster/lifecycle/up.py:_some_failed",
    "zraft/errors.py:UnusableStateError",
    "zraft/machine/objects/calls.py:decode_result",
    "zraft/node/admin/members.py:_describe",
    "zraft/node/server/user_code/verification/refusals.py",
    "zraft/node/server/user_code/verification/verifier.py:warnings",
}
"""Where advice is made that its callers complete, or give as the `try_` of an error."""

MENTIONS = {
    "supervisor/zraft_supervisor/control.py:stopped_meanwhile",
    "zraft/cli/commands/key/verbs.py",
    "zraft/cli/commands/node/lifecycle.py",
    "zraft/cli/commands/queue/verbs.py",
    "zraft/cli/main.py",
    "zraft/cluster/health/problems/notes.py:_progress_note",
    "zraft/cluster/health/memory.py:shortage",
    "zraft/etcd/methods.py",
    "zraft/events/catalog.py",
    "zraft/sqlite/store/errors.py:damaged",
}
"""Where a command is explained, and not advised for any cluster."""


def harmful_texts():
    """Yield each harmful string of the product, its place, and the nodes that enclose it."""
    for path in sorted([*ROOT.glob("zraft/**/*.py"), *ROOT.glob("supervisor/**/*.py")]):
        source, name = path.read_text(encoding="utf-8"), path.relative_to(ROOT).as_posix()
        if re.search(HARMFUL, source) and not name.startswith(("zraft/lab/", "zraft/testing/")):
            for text, parents in strings_in(ast.parse(source), ()):
                if re.search(HARMFUL, text):
                    functions = [
                        node.name
                        for node in parents
                        if hasattr(node, "body") and hasattr(node, "name")
                    ]
                    yield text, ":".join([name, *filter(None, functions[-1:])]), parents


def strings_in(node, parents):
    if isinstance(node, ast.JoinedStr):
        yield "".join(map(as_printed, node.values)), parents
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        is_docstring = isinstance(parents[-1], ast.Expr)
        if not is_docstring and not any(is_argument(parent, "examples") for parent in parents):
            yield node.value, parents
    else:
        for child in ast.iter_child_nodes(node):
            yield from strings_in(child, (*parents, node))


def as_printed(part):
    if isinstance(part, ast.Constant):
        return part.value
    # A plain `suffix` is empty if ZRAFT_CLUSTER selects the cluster, maybe for one command only.
    return " -C shop" if ast.unparse(part.value) == "run.safe_suffix" else " x"


def is_argument(node, *names):
    return isinstance(node, ast.keyword) and node.arg in names


def unnamed(text):
    """Return the harmful commands in a text that name no cluster."""
    commands = re.split(r"(?=\bzraft )", text)
    return [command for command in commands if re.match(HARMFUL, command) and " -C " not in command]


def reaches_an_advisor(parents):
    callees = [ast.unparse(node.func) for node in parents if isinstance(node, ast.Call)]
    if any(callee.endswith(".complete") for callee in callees):
        return True
    targets = [ast.unparse(node.targets[0]) for node in parents if isinstance(node, ast.Assign)]
    is_try = "try_" in targets or any(is_argument(node, "try_", "again") for node in parents)
    return is_try and "Check" not in callees


@pytest.mark.slow
def test_all_harmful_advice_names_its_cluster():
    """If this fails, give the advice as `try_` of an error, or through `Advisor.complete`."""
    found = [*harmful_texts()]
    assert len(found) > 60
    bare = {
        place for text, place, parents in found if unnamed(text) and not reaches_an_advisor(parents)
    }
    assert not bare - PASSED_ON - MENTIONS
    for text, place, _ in found:
        if place not in MENTIONS:
            assert not unnamed(SHOP.complete(text)), place


@pytest.mark.parametrize(
    "meant",
    [
        "only if it has a quorum: zraft@ cluster down --here --purge",
        "if this host's disk is lost, run zraft@ node replace n1; it's safe",
        "etcdctl get a | zraft@ kv import",
        "zraft@ kv delete 'x: zraft node stop n1'",
        "upgrade zraft there, then zraft@ cluster restart",
        "a zraft cluster needs python -m zraft.node",
        "zraft doctor /data/n1",
    ],
)
def test_commands_are_found_in_prose_and_completed_once(meant):
    completed = SHOP.complete(meant.replace("@", ""))
    assert completed == meant.replace("@", " -C shop") == Advisor("other").complete(completed)


def test_a_cluster_that_a_variable_selects_is_still_named_where_that_matters():
    environ = {"ZRAFT_HOME": "/state", "ZRAFT_CLUSTER": "shop"}
    shop, default = (Advisor.of(Path("/state", name), environ) for name in ("shop", "default"))
    assert shop.complete("zraft cluster status") == "zraft cluster status"
    assert shop.complete("zraft cluster down") == "zraft -C shop cluster down"
    assert shop.complete("on b: zraft cluster up") == "on b: zraft -C shop cluster up"
    assert default.complete("zraft cluster status") == "zraft -C default cluster status"


def test_a_cluster_in_another_home_is_not_taken_for_the_readers():
    advisor = Advisor.of(Path("/my tests/default"), {"ZRAFT_HOME": "/state"})
    completed = advisor.complete("zraft kv delete --prefix P")
    assert completed == "ZRAFT_HOME='/my tests' zraft kv delete --prefix P"
    assert advisor.complete(completed) == completed


def test_advice_for_one_host_names_it_wherever_it_is_read():
    node = Advisor("shop", host="10.0.0.1")
    completed = node.complete("zraft cluster down --here --purge")
    assert completed == "on 10.0.0.1: zraft -C shop cluster down --here --purge"
    assert Advisor("far", host="10.0.0.2").complete(completed) == completed
    assert node.complete("zraft node replace n1") == "zraft -C shop node replace n1"


def test_the_quoted_error_of_an_older_node_is_completed_too():
    error = ZraftError("n1 did not start", why="zraft node stop\ntry: zraft node replace n1")
    SHOP.complete_error(error)
    assert error.why == "zraft node stop\ntry: zraft -C shop node replace n1"
