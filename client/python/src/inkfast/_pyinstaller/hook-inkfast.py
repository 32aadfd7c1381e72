"""Has PyInstaller bundle the native library, which it cannot find by itself."""

from pathlib import Path

binaries = [(str(Path(__file__).parent.with_name("libinkfast_c.so")), "inkfast")]
