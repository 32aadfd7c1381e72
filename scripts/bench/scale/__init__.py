"""The benchmark of a cluster with many bookies or many ledgers."""
