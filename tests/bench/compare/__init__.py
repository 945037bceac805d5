"""`scripts/compare`: zraft against etcd, PySyncObj and other commits, and how it scales.

contenders   the interface of a system under test; zraft at any commit, and the bare loop
holder       a process that runs the cluster of a given commit
etcd         etcd, driven by h2load
gateway      zraft behind its etcd gateways, driven by h2load
syncobj      PySyncObj
parts        the measurements, in alternating rounds
page         tables and charts for docs/PERFORMANCE.md; aims and their verdicts
command      the command line
"""
