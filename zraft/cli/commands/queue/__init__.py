"""`zraft queue`.

verbs     list, show, cancel, retry and purge jobs
work      run a worker
handlers  importing that worker's function, and the type of its jobs
tables    the tables of queues, jobs and schedules
"""
