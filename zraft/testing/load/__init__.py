"""Put a load on a running cluster, and measure how long each request takes."""
