"""Starts processes and clusters on this machine, for the benchmarks and the soak test."""
