"""Builds the native library, and puts it into the wheel."""

import json
import os
import shutil
import subprocess
import sysconfig
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class NativeLibrary(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":
            # The package then runs from the source tree, and INKFAST_LIBRARY names the library.
            return
        library = Path(os.environ.get("INKFAST_LIBRARY") or build(Path(self.root))).resolve(strict=True)
        platform = sysconfig.get_platform().replace("-", "_").replace(".", "_")
        build_data["force_include"][str(library)] = "inkfast/libinkfast_c.so"
        build_data["pure_python"] = False
        build_data["tag"] = f"py3-none-{platform}"


def build(directory: Path) -> str:
    """Runs cargo in the workspace around a directory, and returns the path of the library."""
    if shutil.which("cargo") is None:
        raise RuntimeError("cannot find cargo; install Rust, or set INKFAST_LIBRARY to a built libinkfast_c.so")
    command = ["cargo", "build", "--release", "--locked", "-p", "inkfast-c", "--message-format=json-render-diagnostics"]
    output = subprocess.run(command, cwd=directory, check=True, stdout=subprocess.PIPE, text=True).stdout
    for line in output.splitlines():
        for path in json.loads(line).get("filenames", []):
            if Path(path).name in ("libinkfast_c.so", "libinkfast_c.dylib"):
                return path
    raise RuntimeError("cargo did not build libinkfast_c.so")
