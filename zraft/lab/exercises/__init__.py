"""Exercises: a learner writes one rule of Raft, and it is judged inside the production core.

catalog    the exercises, and the bounds of their searches
arguments  what a learner's function is given
rules      the patches that let the core ask that function
answer     a learner's file, and the calls into it
worker     the process in which that file runs
scenarios  runs of a cluster with goals, and playing them
grader     the verdict: first the search for harm, then the scenarios
picture    the run of a wrong answer, for the dashboard's page
browser    the exercises and the verdict, for the playground
wording    moves and violations in plain words
texts/     the tasks, the scenarios and all sentences, in English and Chinese
"""
