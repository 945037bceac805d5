"""Benchmarks of real clusters: throughput, latency and failover.

__main__    the entry point of scripts/bench and scripts/compare
command     argument types, output and error handling of these commands
place       temporary directories and clusters
helper      helper processes
cluster_load   a write load in which every request must succeed
latency     percentiles and rates
machine     the machine's baseline figures
yardstick   the bare loop: Raft's messages and syncs, without Raft
wakeups     how much other load disturbs a measurement
bars        thresholds for parts of `compare`
put         its part `bare`, with any load
bytecodes   the bytecodes that a request costs
counted     its nodes and client, which count on a shared clock
gateway_cpu the etcd gateway's own processor time for a put
gateway_bytecodes  its bytecodes for the most frequent calls
etcd_watches   the cost of many watches, beside etcd's
watch       watch latency and cost
jobs        jobs per second of a queue, beside RQ on Redis
viewer      the cost of a dashboard viewer
bounded     log size and memory over a long run
idle        memory and descriptors of every process over an idle hour
memory      a node's memory with many keys, also after a catch-up and a restart
steps       the most expensive requests of the store
handover    write unavailability during a leadership transfer
deploy      how long a deploy holds the commands of a class
snapshots   the effect of a large snapshot on writes
cpu         processor time, and the speed of the simulator
check_search   what `zraft run --exhaustive` finds and costs: `scripts/long search`
sqlite/     reads, commits, whole pages and large databases of zraft.sqlite
tasks/      cold reads, large writes and long loops, beside another release
compare/    the generated tables of the manual's benchmarks; comparisons with other commits
"""
