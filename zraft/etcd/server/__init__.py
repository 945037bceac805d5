"""Serving a call: from a request to its method, and to a status in time.

app          routes a request to its method, and turns failures into a status
fast_path    serves the most frequent calls without a task
"""
