"""The bare core under test: no server, no sockets, no files, no clock.

one_core      one core whose peers are scripted by the test
core_cluster  several cores with manual control of messages, timers and crashes
core_disk     the in-memory disk of such a core
safety        Raft's safety properties, checked across a cluster
notation      a one-line text form of messages, Readys and states
interaction   the script language of the golden tests
"""
