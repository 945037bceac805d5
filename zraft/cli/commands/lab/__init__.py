"""`zraft lab`: interactive Raft lessons, and exercises.

verbs      the commands
exercises  hand out an exercise, and check an answer
judge      take a whole node through its stages
grades     the verdict on the answer to an exercise
stages     the verdict on a stage of `zraft lab judge`
"""
