"""The soak test, which `scripts/soak` runs. tests/soak/README.md describes it."""
