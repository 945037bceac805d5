"""What `cluster status` and `cluster up` say about the classes beside the store."""

from types import SimpleNamespace

from zraft.cluster.health.objects import database_warnings, object_states


def node(fingerprint, **loaded):
    return SimpleNamespace(
        objects={"Shop": 1}, loaded_objects=loaded, objects_fingerprint=fingerprint
    )


def texts(**statuses):
    return [state.text for state in object_states(statuses)]


def database_node(name, version="3.40.1", worker_problem=""):
    return SimpleNamespace(
        name=name, sqlite_version=version, failed_migrations=[], worker_problem=worker_problem
    )


def test_nodes_without_a_worker_are_named_with_the_reason():
    answers = [database_node(name, worker_problem="why") for name in ("n1", "n3")]
    assert database_warnings([*answers, database_node("n2")]) == [
        "no worker on n1, n3, so writes wait for long queries: why"
    ]


def test_mixed_versions_of_sqlite_are_named():
    def warnings(**versions):
        return database_warnings(
            [database_node(name, version) for name, version in versions.items()]
        )

    assert warnings(n1="3.40.1", n2="3.40.1", n3="") == []
    (warning,) = warnings(n1="3.40.1", n2="3.46.0")
    assert warning.endswith("n1 has 3.40.1, n2 has 3.46.0")


def test_a_class_names_the_nodes_that_keep_it_out_of_the_log():
    old, new = node("a", Shop=1), node("b", Shop=1, Jobs=1)
    assert texts(n1=old, n2=new, n3=old, n4=None) == [
        "Jobs is not in the log yet: n1, n3, n4 must start or restart with the same classes",
        "Shop has version 1",
    ]
    assert texts(n1=node("c", Shop=2), n2=node("d", Shop=2), n3=node("c", Shop=2)) == [
        "Shop has version 1, not 2: n2 must start or restart with the same classes"
    ]
