"""Replicated objects: a class with typed fields and methods, run as a state machine.

docs/guide/objects.md shows how to use them; docs/adr/0014 explains the design.
"""
