"""`scripts/compare`: zraft beside its peers, its earlier commits, and itself at other sizes.

contenders   what all have in common; zraft at any commit, and the bare loop
holder       holds the cluster of a commit
etcd         etcd under h2load
syncobj      PySyncObj
parts        what is measured, in alternating rounds
page         aims, verdicts, tables and pictures for docs/PERFORMANCE.md
command      the command line
"""
