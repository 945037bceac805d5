"""Faults of calls and their records, between the server and the methods.

intercepting  where calls meet injected faults, and are recorded
"""
