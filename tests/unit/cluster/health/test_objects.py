"""What `cluster status` and `cluster up` say about the classes beside the store."""

from types import SimpleNamespace

from zraft.cluster.health.objects import object_states


def node(fingerprint, **loaded):
    return SimpleNamespace(
        objects={"Shop": 1}, loaded_objects=loaded, objects_fingerprint=fingerprint
    )


def texts(**statuses):
    return [state.text for state in object_states(statuses)]


def test_a_class_names_the_nodes_that_keep_it_out_of_the_log():
    old, new = node("a", Shop=1), node("b", Shop=1, Jobs=1)
    assert texts(n1=old, n2=new, n3=old, n4=None) == [
        "Jobs is not in the log yet: n1, n3, n4 must start or restart with the same classes",
        "Shop has version 1",
    ]
    assert texts(n1=node("c", Shop=2), n2=node("d", Shop=2), n3=node("c", Shop=2)) == [
        "Shop has version 1, not 2: n2 must start or restart with the same classes"
    ]
