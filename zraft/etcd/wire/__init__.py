"""gRPC and JSON on top of HTTP: from bytes to messages, and back.

grpc       gRPC's framing
json_api   the JSON form of the API
body       reads a request's body within the limits, and sends a long response
"""
