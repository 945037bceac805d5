"""The table of messages, against the descriptors that a client library generated from etcd's."""

import json
import subprocess
import sys

import pytest

from zraft.etcd.rpc.messages import FIELDS, pb

# In a process of its own, because the library imports grpcio, which starts threads.
DESCRIBE = """
import json, sys
if sys.argv[1] == "ours":
    from zraft.etcd.rpc.messages import pb
    found = [kind.DESCRIPTOR for kind in vars(pb).values()]
else:
    from aetcd.rpc import auth_pb2, kv_pb2, rpc_pb2
    modules = auth_pb2, kv_pb2, rpc_pb2
    found = [d for m in modules for d in m.DESCRIPTOR.message_types_by_name.values()]

def describe(field):
    values = field.enum_type and {value.name: value.number for value in field.enum_type.values}
    kind = field.message_type.name if field.message_type else values or field.type
    return field.number, field.json_name, kind, field.is_repeated, bool(field.containing_oneof)

print(json.dumps({d.name: {f.name: describe(f) for f in d.fields} for d in found}))
"""
OF_OTHER_PACKAGES = ("Lock", "Unlock", "Leader", "Campaign", "Proclaim", "Resign", "Health")


@pytest.mark.slow
def test_every_message_has_the_fields_that_etcd_gives_it():
    ours, theirs = (
        json.loads(subprocess.check_output([sys.executable, "-c", DESCRIBE, whose]))
        for whose in ("ours", "theirs")
    )
    names = [name for name in FIELDS if not name.startswith(OF_OTHER_PACKAGES)]
    assert len(names) > 45
    assert {name: ours[name] for name in names} == {name: theirs[name] for name in names}


def test_a_message_has_the_bytes_that_protobuf_prescribes():
    compare = pb.Compare(key=b"k", version=0, range_end=b"z")
    assert compare.SerializeToString() == b"\x1a\x01k\x20\x00\x82\x04\x01z"
