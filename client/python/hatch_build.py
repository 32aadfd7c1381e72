"""Puts the native library, or the command, into a wheel, and the Rust sources into the source distribution.

Without these variables, cargo builds the file for this machine:

* INKFAST_LIBRARY and INKFAST_COMMAND name files that are already built.
* INKFAST_WHEEL_PLATFORM is their platform tag.
* INKFAST_NOTICES names the licence notices of their dependencies.

INKFAST_REPOSITORY is the project's public address, with which the links of the description begin.
"""

import json
import os
import posixpath
import re
import shutil
import subprocess
import sysconfig
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

HERE = Path(__file__).resolve().parent
# A source distribution has its own copy of the workspace.
WORKSPACE = HERE / "rust" if (HERE / "rust").is_dir() else HERE.parent.parent


class Description(MetadataHookInterface):
    def update(self, metadata: dict[str, Any]) -> None:
        text = re.sub(r"\[([^][]+)\]\((?!https?:|#)([^)\s]+)\)", absolute_link, (HERE / "README.md").read_text("utf-8"))
        metadata["readme"] = {"content-type": "text/markdown", "text": text}


def absolute_link(link: re.Match[str]) -> str:
    """Returns a link to a file of the repository that works on PyPI, or else the file's path as text."""
    text, path = link[1], posixpath.normpath(f"client/python/{link[2]}")
    repository = os.environ.get("INKFAST_REPOSITORY", "").removesuffix(".git").rstrip("/")
    return f"[{text}]({repository}/blob/HEAD/{path})" if repository else f"{text} (`{path}` in the source)"


class NativeFiles(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if self.target_name == "sdist":
            build_data["force_include"] |= {str(WORKSPACE / path): f"rust/{path}" for path in rust_sources()}
        # An editable package runs from the source tree, and INKFAST_LIBRARY names its library.
        elif version != "editable":
            self.add_binary(build_data)

    def add_binary(self, build_data: dict[str, Any]) -> None:
        if self.metadata.name == "inkfast-server":
            command = built("INKFAST_COMMAND", "inkfast-cli", ["inkfast"])
            build_data["shared_scripts"][command] = "inkfast"
        else:
            library = built("INKFAST_LIBRARY", "inkfast-c", ["libinkfast_c.so", "libinkfast_c.dylib"])
            build_data["force_include"][library] = "inkfast/libinkfast_c.so"
        if notices := os.environ.get("INKFAST_NOTICES"):
            build_data["extra_metadata"][notices] = "NOTICES"
        platform = sysconfig.get_platform().replace("-", "_").replace(".", "_")
        build_data["pure_python"] = False
        build_data["tag"] = f"py3-none-{os.environ.get('INKFAST_WHEEL_PLATFORM', platform)}"


def built(variable: str, package: str, names: list[str]) -> str:
    """Returns the path in a variable, or builds a package and returns the path of its file with one of some names."""
    if path := os.environ.get(variable):
        return str(Path(path).resolve(strict=True))
    if shutil.which("cargo") is None:
        raise RuntimeError(f"cannot find cargo; install Rust, or set {variable} to a built {names[0]}")
    command = ["cargo", "build", "--release", "--locked", "-p", package, "--message-format=json-render-diagnostics"]
    output = subprocess.run(command, cwd=WORKSPACE, check=True, stdout=subprocess.PIPE, text=True).stdout
    for line in output.splitlines():
        for file in json.loads(line).get("filenames", []):
            if Path(file).name in names:
                return str(file)
    raise RuntimeError(f"cargo did not build {names[0]}")


def rust_sources() -> list[Path]:
    """Returns what the library's build needs. Cargo reads all crates of the workspace, even if it builds only some."""
    paths = [Path("Cargo.toml"), Path("Cargo.lock"), Path("LICENSE")]
    for top in "bookie", "client", "metastore", "tests":
        for directory, children, files in os.walk(WORKSPACE / top):
            children[:] = set(children) - {"docs", "java", "node_modules", "python", "releases", "slatedb", "target"}
            wanted = (name for name in files if name.endswith((".rs", ".proto", "Cargo.toml", "README.md")))
            paths += (Path(directory, name).relative_to(WORKSPACE) for name in wanted)
    return sorted(paths)
