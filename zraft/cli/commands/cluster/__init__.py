"""`zraft cluster`: commands for whole clusters.

group      the command group, and the options that its commands share
up         `cluster up`
status     `cluster status`
lifecycle  `cluster list`, `wait` and `down`
restart    `cluster restart`, rolling or all nodes together
deploy     `cluster deploy`: change the code of the classes
join       `cluster invite`, `join`, `use` and `renew`: hosts and remote clients
up_report  `cluster up`: progress, summary and next steps
"""
