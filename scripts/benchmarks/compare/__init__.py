"""`scripts/compare`: the figures of the manual, and comparisons with other commits.

command      the command line, and the list of parts
rounds       options, results and alternating rounds
noise        the spread of the rounds, and when it is too large to publish
page         tables, and the headlines that are derived from them

The parts:
deployed     client and gateway over encrypted tcp, against etcd: with delays, and on loopback
rates        zraft's own client against peers and other commits
gateway      the etcd gateway against etcd: rates and memory
kubernetes   kube-apiserver on zraft and etcd
classes      calls of a class and a database, against a release and PySyncObj
bank         their classes
class_loads  their loads, with the zraft of any commit
database     a class whose state is SQLite
rows         that class
sql_functions  the functions of SQL that zraft replaces, against the originals
restore      a snapshot of etcd, restored and saved again by both
large        a large store in both: snapshots, scans, backups, restarts
outages      restarts, failovers, handovers and snapshots
slowness     the slowest disks and links at which both take writes
tools        commands on large inputs, and the simulator

What they run:
contenders   the interface of a system under test; zraft at any commit, and the bare loop
holder       a process that runs the cluster of a given commit
gateway_holder  the same, with etcd gateways
syncobj      PySyncObj
servers      etcd, or zraft with its gateways
encrypted    the contenders of `deployed`
caller       their Python client, for zraft and etcd alike
slow         delays of milliseconds for all packets and syncs
delays       slow syncs by strace, and a relay for long round trips
pairs        a leader and a learner of either, for a large store
h2load       puts and gets for servers
objects      guarded puts, watches and paged lists for those
channel      their gRPC client
shell        zraft's command line
"""
