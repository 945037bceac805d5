"""The plain HTTP routes of the port: health and metrics.

health       /version, /health, /livez and /readyz
metrics      /metrics
"""
