"""Tells PyInstaller where its hook for this package is."""

from pathlib import Path


def hook_directories() -> list[str]:
    return [str(Path(__file__).parent)]
