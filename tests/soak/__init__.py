"""The soak test, which `scripts/soak` runs. tests/README.md describes it."""
