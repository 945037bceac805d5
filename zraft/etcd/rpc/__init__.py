"""What all layers of the gateway share: messages, errors, a call and its limits.

call           a call as the services see it
messages       etcd's protobuf messages
errors         etcd's errors
limits         the limits, and the memory budget
list_queue     the memory of lists, for which they wait their turn
long_response  a response whose lists are kept encoded, in blocks
keys           conversions of keys, ranges and lease ids
"""
