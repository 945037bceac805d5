"""Fault injection inside a node, driven by `zraft fault`.

links        the fault rules of a node's links, and partitions
kinds        faults that drop, delay, duplicate, reorder or corrupt a fraction of the frames
crashpoints  named points in the code at which a node kills itself on request
"""
