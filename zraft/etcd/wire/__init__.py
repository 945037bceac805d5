"""gRPC and JSON on top of HTTP: from bytes to messages, and back.

grpc       gRPC's framing
json_api   the JSON form of the API
long_json  a long response in JSON
body       reads a request's body within the limits
sending    sends a long response as fast as the client reads
"""
