"""The SQLite example outlives two clusters, by the commands of the archive's page."""

import contextlib
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from unittest import mock

import inkfast
from inkfast.testing import Cluster

from support import ROOT, TIMEOUT, TestCase

sys.path.insert(0, str(ROOT / "examples"))
from sqlite_database import Database

MANUAL = ROOT / "../../bookie/docs"


def block(page, heading, index=0):
    """Returns a block of commands under a heading of a page, without their output."""
    section = (MANUAL / page).read_text().split(f"## {heading}\n")[1]
    language, *lines = section.split("```")[1 + 2 * index].splitlines(True)
    return "".join(lines if language == "sh\n" else [line[2:] for line in lines if line.startswith("$ ")])


class DisastersTest(TestCase):
    def setUp(self):
        super().setUp()
        self.stack = contextlib.ExitStack()
        self.addCleanup(self.stack.close)
        self.mount = Path(self.stack.enter_context(tempfile.TemporaryDirectory()))
        (self.mount / "backups").mkdir()
        self.stack.enter_context(mock.patch.dict(os.environ, INKFAST_ARCHIVE=str(self.mount / "archive")))

    def shell(self, cluster, commands):
        script = 'set -e; inkfast() { "$INKFAST_COMMAND" "$@"; }\n' + commands.replace("/mnt", str(self.mount))
        command = str(Path(os.environ["INKFAST_COMMAND"]).resolve())
        done = subprocess.run(
            ["sh", "-c", script],
            cwd=cluster.config.parent,
            env=os.environ | {"INKFAST_CONFIG": str(cluster.config), "INKFAST_COMMAND": command},
            check=False,
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
        )
        self.assertEqual(done.returncode, 0, f"{commands}: {done.stdout}{done.stderr}")

    def open(self, cluster, **options):
        return contextlib.closing(Database(cluster.config, "orders", "test", lease=TIMEOUT, **options))

    def test_every_archived_commit_survives_the_loss_of_two_clusters(self):
        # The test cluster has no machines to configure. A new cluster has a new CA, and the rest of the setup is in the
        # archive and in the backup.
        certify = """
            inkfast certs create --dir . --role client --name archiver
            mkdir -p machines/n1
            (cat client.toml; echo 'identity = "archiver"') >machines/n1/archiver.toml
        """
        lines = block("deploy.md", "Set up the archive").splitlines(True)
        setup = "".join(certify if "inkfast configure" in line else line for line in lines)
        [archive] = [line for line in setup.splitlines() if "archive copy" in line]
        number, history, committed = 0, {}, None
        for generation in range(3):
            with Cluster() as cluster, contextlib.closing(inkfast.connect(cluster.config)) as client:
                log, gap = client.log("orders"), 0
                if generation == 0:
                    with self.open(cluster) as database:
                        database.query("create table state as select 0 as number, 0 as data")
                    self.shell(cluster, setup)
                else:
                    procedure = block("disaster-recovery.md", "The whole cluster")
                    [restore] = [line for line in procedure.splitlines(True) if "archive restore" in line]
                    self.shell(cluster, f"{certify}{restore}{archive}\ninkfast metastore resume-retention")
                    self.assertEqual(log.cursors()["billing"], committed)
                    self.assertGreater(log.first(), 0)
                    with self.assertRaises(inkfast.Lost) as refusal:
                        self.open(cluster)
                    gap = refusal.exception.end
                    self.assertGreater(gap, max(history))
                    self.assertEqual(self.read(log, max(history)), history)
                with self.open(cluster, accepted_gap=gap) as database:
                    self.assertEqual(database.query("select number from state"), [(number,)])
                    # The first snapshot waits for the archiver and the consumer, and the second one trims.
                    for _ in range(2):
                        for _ in range(12):
                            number += 1
                            database.query("update state set number = ?, data = randomblob(1000000)", [number])
                        self.shell(cluster, archive)
                        committed = self.consume(log)
                    history = self.read(log, log.end() - 1)
                    self.shell(cluster, f"inkfast metastore backup /mnt/backups/{generation}.backup")
                    database.query("update state set number = -1")

    def read(self, log, last):
        """Returns the hashes of all records up to a position, from the archive and the bookies."""
        records, position = {}, 0
        while position <= last:
            try:
                for record in log.read(position, last + 1):
                    records[record.position], position = hash(record.data), record.position + 1
            except inkfast.Lost as gap:
                position = gap.end
        return records

    def consume(self, log):
        end = log.end()
        with log.consumer("billing") as consumer:
            while consumer.position < end:
                try:
                    next(consumer)
                except inkfast.Lost as gap:
                    consumer.seek(gap.end)
            consumer.commit()
        return end
