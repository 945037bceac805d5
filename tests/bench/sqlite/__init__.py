"""`bench sqlite` and `bench sqlite-size`."""
