"""The certificates and ACLs of the programs, and the check that servers deny only what the test intends."""

import asyncio
import re
from collections import Counter
from dataclasses import dataclass, field
from typing import Literal

from launcher.cluster import Daemon
from launcher.processes import Failure, for_each, require

from .cluster import SoakCluster

# The keys are names or patterns of logs.
Permissions = dict[str, list[Literal["read", "write", "delete"]]]

# This log has ledger 0. Only its owner and the archiver may read it.
FIRST_LOG = "payroll"
FIRST_LOG_OWNER = "accounting"

# The audit log has allowed changes at the level INFO, and all kinds of denial at the level WARN.
DENIAL = re.compile(r" WARN .*inkfast_audit: ")
MISSING_PERMISSION = re.compile(r"inkfast_audit: refused: the client '([^']+)' may not (\w+) log '([^']+)'")


@dataclass
class Identity:
    """The name in a program's certificate, and its ACL."""

    name: str
    grants: Permissions
    # The keys of these are namespaces of plain ledgers.
    namespace_grants: Permissions = field(default_factory=dict)
    # The permissions that the program lacks, and tries to use on purpose.
    intended_denials: Permissions = field(default_factory=dict)


class Access:
    """Secures the cluster, and reads the audit log of each server."""

    def __init__(self, cluster: SoakCluster, programs: list[Identity]) -> None:
        self.cluster = cluster
        self.identities: dict[str, Identity] = {}
        for identity in (Identity(FIRST_LOG_OWNER, {FIRST_LOG: ["write"]}), *programs):
            assert identity.name not in self.identities, f"two programs share the certificate {identity.name}"
            self.identities[identity.name] = identity
        # The number of intended denials of each client.
        self.denials: Counter[str] = Counter()
        self._acls: object = None
        self._checked_bytes: dict[Daemon, int] = {}

    async def set_up(self) -> None:
        """Follows bookie/docs/security.md in a cluster that has no logs yet, and writes the first log."""
        await self.cluster.run("access", "close", "--force")
        await for_each(self.identities.values(), self._grant)
        self._acls = await self.cluster.query("access", "list")
        await self._write_first_log()
        await self.verify()

    async def _grant(self, identity: Identity) -> None:
        for pattern, permissions in identity.grants.items():
            options = [f"--{permission}" for permission in permissions]
            await self.cluster.run("access", "grant", identity.name, pattern, *options)
        for namespace, permissions in identity.namespace_grants.items():
            options = [f"--{permission}" for permission in permissions]
            await self.cluster.run("access", "grant", identity.name, namespace, "--namespace", *options)

    async def _write_first_log(self) -> None:
        config = self.cluster.config(FIRST_LOG_OWNER)
        await self.cluster.run("--config", config, "log", "write", FIRST_LOG, lines=["salaries"])

    async def verify(self) -> None:
        """Checks that the ACLs are unchanged, and that the first log has ledger 0."""
        await self.verify_acls()
        ledger = await self.cluster.query("ledger", "show", 0)
        require(ledger["log"] == FIRST_LOG, f"ledger 0 does not belong to log {FIRST_LOG}: {ledger}")

    async def verify_acls(self) -> None:
        acls = await self.cluster.query("access", "list")
        require(acls["needs_grants"], "access is not denied by default")
        require(acls == self._acls, f"the ACLs have changed from {self._acls} to {acls}")

    async def watch_audit_logs(self) -> None:
        """Ends the run soon after an unintended denial, which may otherwise show only as a timeout."""
        while True:
            self.check_audit_logs()
            await asyncio.sleep(2)

    def check_audit_logs(self) -> None:
        for daemon in (*self.cluster.daemons, *self.cluster.retired):
            for line in self._new_lines(daemon):
                if DENIAL.search(line):
                    self._check_denial(daemon, line)

    def _new_lines(self, daemon: Daemon) -> list[str]:
        """All processes of a daemon append to one file, which outlives the daemon's disk."""
        path = self.cluster.supervisor.log_of(daemon.name)
        if not path.exists():
            return []
        start = self._checked_bytes.get(daemon, 0)
        with path.open("rb") as file:
            file.seek(start)
            new = file.read()
        # The daemon may still be writing the last line.
        complete = new[: new.rfind(b"\n") + 1]
        self._checked_bytes[daemon] = start + len(complete)
        return complete.decode(errors="replace").splitlines()

    def _check_denial(self, daemon: Daemon, line: str) -> None:
        if match := MISSING_PERMISSION.search(line):
            client, permission, log = match.groups()
            if self._is_intended(client, permission, log):
                self.denials[client] += 1
                return
        raise Failure(f"{daemon.name} has logged an unintended denial: {line}")

    def _is_intended(self, client: str, permission: str, log: str) -> bool:
        identity = self.identities.get(client)
        return identity is not None and permission in identity.intended_denials.get(log, [])

    def require_intended_denials(self) -> None:
        """Without this check, a new format of the audit log could hide all denials from the test."""
        for identity in self.identities.values():
            if identity.intended_denials:
                require(self.denials[identity.name], f"no audit log has a denial of {identity.name}")
