"""Writes ledgers that get one entry each in turn, and prints their ids. The arguments are LEDGERS ENTRIES BYTES."""

import sys

import inkfast


def main() -> None:
    ledger_count, entry_count, entry_bytes = map(int, sys.argv[1:])
    with inkfast.connect() as client:
        writers = [client.create_ledger(ensemble=3, write_quorum=3, ack_quorum=2) for _ in range(ledger_count)]
        for _ in range(entry_count):
            for append in [writer.submit(bytes(entry_bytes)) for writer in writers]:
                append.result()
        for writer in writers:
            writer.close()
            print(writer.id)


if __name__ == "__main__":
    main()
