"""Tells PyInstaller to bundle the native library, which it does not detect automatically."""

from pathlib import Path

binaries = [(str(Path(__file__).parent.with_name("libinkfast_c.so")), "inkfast")]
