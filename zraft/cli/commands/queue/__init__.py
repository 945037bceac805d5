"""`zraft queue`.

verbs     list, show, cancel, retry and purge jobs
work      import a function, and run a worker with it
tables    the tables of queues, jobs and schedules
"""
