"""`zraft cluster`: commands for whole clusters.

group       the command group, and the options that its commands share
up          `cluster up`
status      `cluster status`
lifecycle   `cluster list`, `wait` and `down`
restart     `cluster restart`, rolling or all nodes together
deploy      `cluster deploy`: change the code of the classes
join        `cluster invite`, `join` and `use`: add hosts and remote clients
renew       `cluster renew`: update an outdated access file or member list
"""
