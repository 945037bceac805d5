"""The judge of a learner's whole Raft node, which speaks Maelstrom's protocol (ADR 49).

verdict    plays the stages, repeats what proves nothing, and keeps the files
stages     the stages, and the scenes of each
scenes/    the scenes, as scripts
director   what a script is made of: cuts, kills, requests and waits
cluster    the nodes of one run, and the network between them
program    one process of the learner's program, and its limits
record     the messages and events of a run
dialect    which of a node's messages are Raft's, in any usual spelling
clients    the clients' requests, and what their answers prove
elections  Raft's rules for terms and votes
logs       Raft's rules for logs and commits
stalls     the cause of a stall
entries    the entries that a run has shown, as a tree
faults     what a run can prove, in words
report     the messages of a run, as text
picture    a run, for the dashboard's page
starter    the file that a learner begins with
texts/     that file, the rules and all sentences, in English and Chinese
"""
