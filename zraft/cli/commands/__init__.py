"""The commands, one module or package for each noun. `zraft.cli.main` imports only the one in use.

backup      `zraft backup`: save the state of a cluster in one file, and create a new cluster
            from it.
bench       `zraft bench`: how fast is this cluster, and how soon does it replace a dead leader?
check       `zraft check`: does what clients saw have an explanation? Exit 0 yes, 8 no, 9 not
            decided.
cluster/    `zraft cluster`: whole clusters.
completion  `zraft completion`: completion scripts for bash, zsh and fish, and the words that
            they offer.
config      `zraft config`: the settings of a cluster, and where each value comes from.
dashboard   `zraft dashboard`: the cluster in your browser, live or as a recording in one file.
doctor/     `zraft doctor`: diagnosis and recovery.
explain     `zraft explain`: the idea behind a word, in a few lines.
fault       `zraft fault`: break the network between nodes, and crash nodes at chosen points, in
            words.
host        `zraft host`: this machine as a host of a cluster, under whatever starts programs at
            boot.
key         `zraft key`: who may use a cluster from elsewhere.
kv/         `zraft kv`: the key-value store.
lab         `zraft lab`: lessons that ask, show and explain, on the core or on real processes.
lease       `zraft lease`: grant, renew, revoke and inspect the leases of the key-value store.
lock/       `zraft lock` and `zraft elect`: running a command on one machine at a time.
logs        `zraft logs`: the log lines of all processes of a cluster, merged in order.
node/       `zraft node`: single nodes.
recordings  What `zraft dashboard export` can record: logs of a cluster, a checked run, a
            simulated seed.
sim         `zraft sim`: a cluster in a simulated world that one number decides, faults
            included.
snapshot    `zraft snapshot`: take snapshots, list them, and look into one.
trace       `zraft trace`: what happened to one request, on all nodes.
version     `zraft version`: what is installed, for bug reports.
"""
