"""Fault injection inside a node. `zraft fault` drives it.

crashpoints  Crash points: named places at which a node kills itself on request, to test
             restarts.
kinds        Faults that lose, hold, double, disorder or damage some of the frames of some
             links.
links        Fault rules for the links between this node and its peers: what a broken network
             would do.
"""
