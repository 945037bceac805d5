# docs/operate/helm.md explains the chart. Its objects are named after the release, NAME. It needs
# the Secret NAME-keys, and the volume claim NAME-backups.

# The image of the hosts and the jobs. Give each release's image a name of its own.
image: zraft:0.12.0
# The names of the Secrets with which to pull it.
imagePullSecrets: []
# Your classes, such as [bank:Account].
objects: []
# Further variables of the hosts and the jobs. Settings are recorded when the cluster is created.
# ZRAFT_BUILD_TAG is the image's name, unless you set it here.
env:
  ZRAFT_STORE_MAX_BYTES: 256MiB

# As many as the hosts file has hosts.
replicas: 3
# Of each host, and of each job.
resources:
  requests:
    cpu: 500m
    memory: 1Gi  # for that quota: see max_bytes in configs/default.toml
storage:
  size: 10Gi
  className: ""  # the default class

# false checks a new image without holding the commands. That is safe only with `version=`.
hold: true

backup:
  schedule: "0 3 * * *"  # empty: no backups
  keepDays: 14

# true keeps empty hosts from creating a cluster, runs no job, and starts the pod NAME-backups.
restore: false
