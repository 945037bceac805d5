"""The commands, one module or package for each noun. `zraft.cli.main` imports only the one in use.

cluster/    start, join, inspect, restart and stop clusters
node/       kill, start and inspect nodes; membership and leadership
kv/         read and write the key-value store
lease       grant, renew, revoke and inspect leases
queue/      run workers; list, show, cancel, retry and purge the jobs of queues
shell/      `zraft call` and `zraft sql`: use a replicated class without its code
sqlite/     import, export, list, drop and query the databases of `zraft.sqlite`
lock/       `zraft lock` and `zraft elect`: run a command on one machine at a time
logs        the merged logs of all processes
trace       the path of one request through all nodes
fault/      break links, disks and clocks, and crash nodes at chosen points
check/      check a history, or a cluster under faults, for linearizability
run/        run a command against a temporary cluster under faults
sim/        run the deterministic simulator
bench       measure throughput, latency and failover time
snapshot    take, list and show snapshots
backup/     save, follow and restore backups
doctor/     check the installation, and recover a lost cluster
config      write, validate and show settings
host        run this machine's nodes under systemd or in a container
key         add, list and revoke access keys
user        users, their passwords and their roles
role        roles, and their rights on keys
dashboard   open the web dashboard, or export a recording
lab/        interactive Raft lessons
explain     explain a concept, event or error code
completion  shell completion for bash, zsh and fish
version     the versions of zraft and its dependencies
"""
