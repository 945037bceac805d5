# docs/operate/helm.md explains the chart. Its objects are named after the release, NAME. It needs
# the Secret NAME-keys, and the volume claim NAME-backups.

# The image of the hosts and the jobs. Give each release's image a name of its own.
image: zraft:0.16.0
# The names of the Secrets with which to pull it.
imagePullSecrets: []
# Your classes, such as [bank:Account].
objects: []
# Further variables of the hosts and the jobs. Settings are recorded when the cluster is created.
# ZRAFT_BUILD_TAG is the image's name, unless you set it here. If you edit a variable that your
# classes read, set a new ZRAFT_BUILD_TAG too. Otherwise the commands are not held, and the hosts
# compute different results during the rollout. Once it is set, change it with each image.
env:
  ZRAFT_STORE_MAX_BYTES: 256MiB

# As many as the hosts file has hosts. The first hook refuses a number that would stop a voter.
replicas: 3
# Of each host, and of each job.
resources:
  requests:
    cpu: 500m
    memory: 1Gi  # for that quota: see max_bytes in configs/default.toml
storage:
  size: 10Gi
  className: ""  # the default class
# Where the probes and the metrics listen. Set "::" if a pod's first or only address is IPv6.
httpAddress: 0.0.0.0

# false checks a new image without holding the commands. That is safe only with `version=`.
hold: true
# The first hook ends after this long, even if it has not started. Keep it a minute below Helm's --timeout.
prepareDeadlineSeconds: 840

backup:
  schedule: "0 3 * * *"  # empty: no backups
  keepDays: 14

# true keeps empty hosts from creating a cluster, runs no job, and starts the pod NAME-backups.
restore: false
