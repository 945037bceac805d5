"""Results as text and as JSON documents. Nothing here defines a command.

up           `cluster up`: progress, summary and next steps
backups      a backup's contents, and what a restore has changed
chains       the log and the listing of a continuous backup
etcd_snapshots  what a restore takes from a snapshot of etcd, and what it leaves out
imports      what a restore has taken from an SQLite file
logs         log lines, with heartbeats folded
log_texts    the sentences of pre-votes and of messages
story        the rows of a plain `logs tail`
entries      Raft log entries and configurations
faults       fault arguments, active faults and their expected effects
node_faults  the same for faults of disks and clocks
queues       the tables of queues, jobs and schedules
runs         the summary of `zraft run`
searches     the verdict of `zraft run --exhaustive`
verdict      the verdicts of the checkers, with counterexamples
judgement    the verdict on the answer to an exercise
stages       the verdict on a stage of `zraft lab judge`
tables       tables that fit a narrow terminal
prose        line breaks for English and Chinese
"""
