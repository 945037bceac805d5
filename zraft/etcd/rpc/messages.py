"""The protobuf messages of etcd's v3 API, built from a table of field numbers and types.

The descriptors live in a private pool, so they cannot collide with those of an etcd client in the
same process. Only numbers and types go over gRPC, and only field names appear in JSON, so one
package holds all messages. A test compares the table with the descriptors of a client library.
"""

from enum import IntEnum
from types import SimpleNamespace
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

type Message = Any
"""A protobuf message. The classes are made at import, so type checkers do not know their fields."""

SortOrder = IntEnum("SortOrder", "NONE ASCEND DESCEND", start=0)
SortTarget = IntEnum("SortTarget", "KEY VERSION CREATE MOD VALUE", start=0)
CompareResult = IntEnum("CompareResult", "EQUAL GREATER LESS NOT_EQUAL", start=0)
CompareTarget = IntEnum("CompareTarget", "VERSION CREATE MOD VALUE LEASE", start=0)
EventType = IntEnum("EventType", "PUT DELETE", start=0)
FilterType = IntEnum("FilterType", "NOPUT NODELETE", start=0)
AlarmAction = IntEnum("AlarmAction", "GET ACTIVATE DEACTIVATE", start=0)
AlarmType = IntEnum("AlarmType", "NONE NOSPACE CORRUPT", start=0)
ServingStatus = IntEnum("ServingStatus", "UNKNOWN SERVING NOT_SERVING SERVICE_UNKNOWN", start=0)
PermissionType = IntEnum("PermissionType", "READ WRITE READWRITE", start=0)

ENUMS: tuple[type[IntEnum], ...] = (
    SortOrder,
    SortTarget,
    CompareResult,
    CompareTarget,
    EventType,
    FilterType,
    AlarmAction,
    AlarmType,
    ServingStatus,
    PermissionType,
)

_HEADER = "header:ResponseHeader"
FIELDS = {
    "ResponseHeader": "cluster_id:uint64 member_id:uint64 revision:int64 raft_term:uint64",
    "KeyValue": "key:bytes create_revision:int64 mod_revision:int64 version:int64 value:bytes"
    " lease:int64",
    # KV
    "RangeRequest": "key:bytes range_end:bytes limit:int64 revision:int64 sort_order:SortOrder"
    " sort_target:SortTarget serializable:bool keys_only:bool count_only:bool"
    " min_mod_revision:int64 max_mod_revision:int64"
    " min_create_revision:int64 max_create_revision:int64",
    "RangeResponse": f"{_HEADER} kvs:*KeyValue more:bool count:int64",
    "PutRequest": "key:bytes value:bytes lease:int64 prev_kv:bool ignore_value:bool"
    " ignore_lease:bool",
    "PutResponse": f"{_HEADER} prev_kv:KeyValue",
    "DeleteRangeRequest": "key:bytes range_end:bytes prev_kv:bool",
    "DeleteRangeResponse": f"{_HEADER} deleted:int64 prev_kvs:*KeyValue",
    "Compare": "result:CompareResult target:CompareTarget key:bytes version:|int64"
    " create_revision:|int64 mod_revision:|int64 value:|bytes lease:|int64 64=range_end:bytes",
    "RequestOp": "request_range:|RangeRequest request_put:|PutRequest"
    " request_delete_range:|DeleteRangeRequest request_txn:|TxnRequest",
    "ResponseOp": "response_range:|RangeResponse response_put:|PutResponse"
    " response_delete_range:|DeleteRangeResponse response_txn:|TxnResponse",
    "TxnRequest": "compare:*Compare success:*RequestOp failure:*RequestOp",
    "TxnResponse": f"{_HEADER} succeeded:bool responses:*ResponseOp",
    "CompactionRequest": "revision:int64 physical:bool",
    "CompactionResponse": _HEADER,
    # Watch
    "WatchRequest": "create_request:|WatchCreateRequest cancel_request:|WatchCancelRequest"
    " progress_request:|WatchProgressRequest",
    "WatchCreateRequest": "key:bytes range_end:bytes start_revision:int64 progress_notify:bool"
    " filters:*FilterType prev_kv:bool watch_id:int64 fragment:bool",
    "WatchCancelRequest": "watch_id:int64",
    "WatchProgressRequest": "",
    "WatchResponse": f"{_HEADER} watch_id:int64 created:bool canceled:bool compact_revision:int64"
    " cancel_reason:string fragment:bool 11=events:*Event",
    "Event": "type:EventType kv:KeyValue prev_kv:KeyValue",
    # Lease
    "LeaseGrantRequest": "TTL:int64 ID:int64",
    "LeaseGrantResponse": f"{_HEADER} ID:int64 TTL:int64 error:string",
    "LeaseRevokeRequest": "ID:int64",
    "LeaseRevokeResponse": _HEADER,
    "LeaseKeepAliveRequest": "ID:int64",
    "LeaseKeepAliveResponse": f"{_HEADER} ID:int64 TTL:int64",
    "LeaseTimeToLiveRequest": "ID:int64 keys:bool",
    "LeaseTimeToLiveResponse": f"{_HEADER} ID:int64 TTL:int64 grantedTTL:int64 keys:*bytes",
    "LeaseLeasesRequest": "",
    "LeaseLeasesResponse": f"{_HEADER} leases:*LeaseStatus",
    "LeaseStatus": "ID:int64",
    # Cluster and Maintenance
    "MemberListRequest": "linearizable:bool",
    "MemberListResponse": f"{_HEADER} members:*Member",
    "Member": "ID:uint64 name:string peerURLs:*string clientURLs:*string isLearner:bool",
    "StatusRequest": "",
    "StatusResponse": f"{_HEADER} version:string dbSize:int64 leader:uint64 raftIndex:uint64"
    " raftTerm:uint64 raftAppliedIndex:uint64 errors:*string dbSizeInUse:int64 isLearner:bool",
    "AlarmRequest": "action:AlarmAction memberID:uint64 alarm:AlarmType",
    "AlarmResponse": f"{_HEADER} alarms:*AlarmMember",
    "AlarmMember": "memberID:uint64 alarm:AlarmType",
    "HashRequest": "",
    "HashResponse": f"{_HEADER} hash:uint32",
    "HashKVRequest": "revision:int64",
    "HashKVResponse": f"{_HEADER} hash:uint32 compact_revision:int64",
    "SnapshotRequest": "",
    "SnapshotResponse": f"{_HEADER} remaining_bytes:uint64 blob:bytes",
    "MoveLeaderRequest": "targetID:uint64",
    "MoveLeaderResponse": _HEADER,
    "DefragmentRequest": "",
    "DefragmentResponse": _HEADER,
    # Auth
    "AuthenticateRequest": "name:string password:string",
    "AuthenticateResponse": f"{_HEADER} token:string",
    "AuthEnableRequest": "",
    "AuthEnableResponse": _HEADER,
    "AuthDisableRequest": "",
    "AuthStatusRequest": "",
    "AuthStatusResponse": f"{_HEADER} enabled:bool authRevision:uint64",
    "UserAddOptions": "no_password:bool",
    "AuthUserAddRequest": "name:string password:string options:UserAddOptions"
    " hashedPassword:string",
    "AuthUserGetRequest": "name:string",
    "AuthUserGetResponse": f"{_HEADER} roles:*string",
    "AuthUserListRequest": "",
    "AuthUserListResponse": f"{_HEADER} users:*string",
    "AuthUserDeleteRequest": "name:string",
    "AuthUserChangePasswordRequest": "name:string password:string hashedPassword:string",
    "AuthUserGrantRoleRequest": "user:string role:string",
    "AuthUserRevokeRoleRequest": "name:string role:string",
    "Permission": "permType:PermissionType key:bytes range_end:bytes",
    "AuthRoleAddRequest": "name:string",
    "AuthRoleGetRequest": "role:string",
    "AuthRoleGetResponse": f"{_HEADER} perm:*Permission",
    "AuthRoleListRequest": "",
    "AuthRoleListResponse": f"{_HEADER} roles:*string",
    "AuthRoleDeleteRequest": "role:string",
    "AuthRoleGrantPermissionRequest": "name:string perm:Permission",
    "AuthRoleRevokePermissionRequest": "role:string key:bytes range_end:bytes",
    # grpc.health.v1
    "HealthCheckRequest": "service:string",
    "HealthCheckResponse": "status:ServingStatus",
    # Lock and Election
    "LockRequest": "name:bytes lease:int64",
    "LockResponse": f"{_HEADER} key:bytes",
    "UnlockRequest": "key:bytes",
    "UnlockResponse": _HEADER,
    "LeaderKey": "name:bytes key:bytes rev:int64 lease:int64",
    "CampaignRequest": "name:bytes lease:int64 value:bytes",
    "CampaignResponse": f"{_HEADER} leader:LeaderKey",
    "ProclaimRequest": "leader:LeaderKey value:bytes",
    "ProclaimResponse": _HEADER,
    "LeaderRequest": "name:bytes",
    "LeaderResponse": f"{_HEADER} kv:KeyValue",
    "ResignRequest": "leader:LeaderKey",
    "ResignResponse": _HEADER,
}
"""Each message's fields as `name:type`, numbered from 1 unless `number=` comes first.

`*` before the type marks a repeated field, and `|` a member of the message's oneof.
"""

ONEOF = "choice"
"""The name of every oneof, for `WhichOneof`."""

_Field = descriptor_pb2.FieldDescriptorProto


def _describe() -> descriptor_pb2.FileDescriptorProto:
    file = descriptor_pb2.FileDescriptorProto(name="etcd", package="etcd", syntax="proto3")
    for enum in ENUMS:  # each in a message of its own, because protobuf scopes values like C
        values = file.message_type.add(name=enum.__name__).enum_type.add(name="Enum").value
        for member in enum:
            values.add(name=member.name, number=member.value)
    for name, fields in FIELDS.items():
        message = file.message_type.add(name=name)
        for position, text in enumerate(fields.split(), 1):
            _add_field(message, position, text)
    return file


def _add_field(message: descriptor_pb2.DescriptorProto, position: int, text: str) -> None:
    number, _, text = text.rpartition("=")
    name, kind = text.split(":")
    label = _Field.LABEL_REPEATED if kind.startswith("*") else _Field.LABEL_OPTIONAL
    field = message.field.add(name=name, number=int(number or position), label=label)
    if kind.startswith("|"):
        if not message.oneof_decl:
            message.oneof_decl.add(name=ONEOF)
        field.oneof_index = 0
    kind = kind.lstrip("*|")
    if kind in FIELDS:
        field.type, field.type_name = _Field.TYPE_MESSAGE, f".etcd.{kind}"
    elif kind[0].isupper():
        field.type, field.type_name = _Field.TYPE_ENUM, f".etcd.{kind}.Enum"
    else:
        field.type = getattr(_Field, f"TYPE_{kind.upper()}")


def _build() -> SimpleNamespace:
    pool = descriptor_pool.DescriptorPool()
    pool.Add(_describe())
    descriptors = {name: pool.FindMessageTypeByName(f"etcd.{name}") for name in FIELDS}
    return SimpleNamespace(
        **{name: message_factory.GetMessageClass(one) for name, one in descriptors.items()}
    )


pb = _build()
"""The message classes by name, such as `pb.PutRequest`."""
