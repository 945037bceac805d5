"""Fault injection inside a node or a gateway, driven by `zraft fault`.

calls/       faults that strike the calls of a program, and the record of those calls
links        the fault rules of a node's links, and partitions
kinds        faults that drop, delay, duplicate, reorder or corrupt a fraction of the frames
node_faults  what the faults of disks and clocks share: limits, texts and state
files        layers over a node's file system, which cost nothing until one is in place
disk         a disk that is slow, full or failing
power        power cuts: tracks what is not synced, and loses a part of it
sqlite_files  what a power cut does to the files of a `Database`
clock        clocks that run fast or slow, or jump
crashpoints  named points in the code at which a node kills itself on request
"""
