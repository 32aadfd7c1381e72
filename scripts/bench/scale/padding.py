"""Writes the metadata of closed, empty segments directly, which is many times faster than writers are.

The keys are those of client/catalog, and the field numbers those of metadata.proto and log.proto in client/protocol.
"""

import os
import random
import time
from uuid import UUID

from .metastore import Metastore, integer, nested
from .tenants import SEGMENTS_PER_LOG, log_name

LOGS_PER_BATCH = 20
# A writer adds the last segment of each log.
EMPTY_SEGMENTS = SEGMENTS_PER_LOG - 1


def ledger_template(log: str, now_ms: int) -> bytes:
    """Returns the fields that all ledgers of a log share."""
    versions = integer(1, 1) + integer(2, 1)
    origin = nested(4, b"default") + nested(5, b"tenants") + nested(6, os.urandom(16)) + integer(11, now_ms)
    quorums = integer(7, 3) + integer(8, 3) + integer(9, 2)
    fragment = nested(10, nested(3, bytes([0, 1, 2])))
    closed = nested(15, b"")
    return versions + origin + quorums + fragment + closed + nested(19, log.encode())


def log_metadata(ledgers: range, now_ms: int) -> bytes:
    versions = integer(1, 1) + integer(7, 1)
    log_id = integer(2, ledgers[0])
    epoch = integer(3, ledgers[0])
    segments = b"".join(nested(6, integer(1, ledger) + epoch + integer(5, now_ms)) for ledger in ledgers)
    return versions + log_id + epoch + segments


async def create_logs(metastore: Metastore, numbers: range, racks: list[list[str]]) -> None:
    """`racks` has the ids of the bookies in each of the three racks."""
    bookie_fields = {bookie: nested(17, UUID(bookie).bytes) for rack in racks for bookie in rack}
    now_ms = int(time.time() * 1000)
    for start in range(0, len(numbers), LOGS_PER_BATCH):
        batch = numbers[start : start + LOGS_PER_BATCH]
        allocated = await metastore.allocate_ledgers(len(batch) * EMPTY_SEGMENTS)
        ledger_keys = {}
        later_keys = {}
        for index, number in enumerate(batch):
            ledgers = allocated[index * EMPTY_SEGMENTS : (index + 1) * EMPTY_SEGMENTS]
            template = ledger_template(log_name(number), now_ms)
            for ledger in ledgers:
                metadata = template + integer(3, ledger)
                for rack in racks:
                    bookie = random.choice(rack)
                    metadata += bookie_fields[bookie]
                    later_keys[f"holdings/{bookie}/{ledger:016}"] = b""
                ledger_keys[f"ledgers/{ledger:016}"] = metadata
                ledger_keys[f"namespaces/default/{ledger:016}"] = b""
            later_keys[f"logs/{log_name(number)}:"] = log_metadata(ledgers, now_ms)
        # A replica counts as verified if its key is newer than the ledger.
        await metastore.put(ledger_keys)
        await metastore.put(later_keys)
