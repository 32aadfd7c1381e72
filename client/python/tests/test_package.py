"""The package agrees with the header, and its examples run."""

import os
import re
from unittest import mock

import inkfast
from inkfast import _errors, _native
from inkfast.testing import Cluster

from support import ROOT, TestCase

HEADER = re.sub(r"/\*.*?\*/", "", (ROOT.parent / "c/include/inkfast.h").read_text(), flags=re.DOTALL)


class PackageTest(TestCase):
    def test_functions_agree_with_the_header(self):
        def c_type(declaration):
            name = re.match(r"\s*(?:const )?(\w+)", declaration)[1]
            return "pointer" if "*" in declaration else re.sub("inkfast_.*", "uint64_t", name)

        names = {_native.c_int32: "int32_t", _native.c_int64: "int64_t", _native.c_uint64: "uint64_t"}
        declared = {
            name: [c_type(part) for part in [result, *parameters.split(",")] if part != "void"]
            for result, name, parameters in re.findall(r"(\w+) (inkfast_\w+)\((.*?)\);", HEADER, re.DOTALL)
        }
        bound = {name: [names.get(it, "pointer") for it in types] for name, types in _native.SIGNATURES.items()}
        self.assertEqual(bound, declared)

    def test_constants_agree_with_the_header(self):
        declared = {name: int(value) for name, value in re.findall(r"INKFAST_(\w+) = (\d+)", HEADER)}
        bound = {code.name: code.value for code in _errors.Code}
        bound |= {f"OUTCOME_{outcome.name}": outcome.value for outcome in inkfast.Outcome}
        bound |= {f"LEDGER_{state.name}": state.value for state in inkfast.LedgerState}
        self.assertLessEqual(bound.items(), declared.items())
        self.assertIn(f'"inkfast-server=={inkfast.__version__}"', (ROOT / "pyproject.toml").read_text())
        self.assertIn(f'#define INKFAST_VERSION "{inkfast.__version__}"', HEADER)

    def test_library_of_another_version_is_refused(self):
        with self.assertRaisesRegex(ImportError, f"has version {inkfast.__version__}, .* needs version 0.0.1"):
            _native.load(_native.PATH, "0.0.1")

    def test_cluster_reports_why_it_did_not_start(self):
        self.assertRaisesRegex(RuntimeError, "(?s)did not start: .*bookies, not 0", Cluster, bookies=0)
        with mock.patch.dict(os.environ, INKFAST_COMMAND="/nonexistent/inkfast"):
            self.assertRaisesRegex(FileNotFoundError, "INKFAST_COMMAND", Cluster)

    def test_bench(self):
        for callers in [], ["threads"], ["tasks"]:
            output = self.python("examples/bench.py", 100, 10, 0.1, *callers)
            self.assertRegex(output, r"^entries/s \d+\np50_ms [\d.]+\nread/s \d+\n$")

    def test_examples_in_the_manual(self):
        examples = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
        output = self.python("-c", "\n".join(examples))
        self.assertIn("b'first entry'", output)
        self.assertIn("b'first'", output)
