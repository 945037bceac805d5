"""etcd's services in terms of zraft's store. They know neither HTTP nor the encoding of messages.

kv           Range, Put, DeleteRange, Txn and Compact
one_key      put, get and guarded put: each is one request to the node
ranges       reading a range in pages, at one revision
selection    the filters, order and limit of a range
draft        the memory of a response that is being collected
txn          transactions
txn_response  their responses
leases       the Lease service
watch        the Watch service: streams, slow clients and progress
feed         subscriptions at the node, which watches share
watcher      one watch: its position and its responses
cluster      MemberList
maintenance  Status, Alarm, Defragment, Hash, HashKV and MoveLeader
snapshots    Snapshot
users        the Auth service: users, roles and rights
grpc_health  the standard service grpc.health.v1
locks        the Lock service
elections    the Election service
lock_queue   the queue of contenders behind both
intercepted_stream  where the messages of a stream meet injected faults, and are recorded
call_facts   describes a call for faults and records
"""
