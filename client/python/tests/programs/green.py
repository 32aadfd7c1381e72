"""Uses the blocking API from many green threads of gevent. Argument: a log."""

from gevent import monkey

monkey.patch_all()

import os  # noqa: E402
import sys  # noqa: E402

import gevent  # noqa: E402

import inkfast  # noqa: E402

with inkfast.connect() as client:
    log = client.log(sys.argv[1])
    with log.take_over() as writer:
        # These wait for records that only the other green threads can append.
        readers = [gevent.spawn(log.tail(position).next) for position in range(7)]
        gevent.idle()
        # All queues are in use now, and this call comes from another native thread.
        gevent.get_hub().threadpool.apply(log.info)
        readers += [gevent.spawn(log.tail(position).next) for position in range(7, 100)]
        gevent.idle()
        assert len(os.listdir("/proc/self/fd")) < 60
        appenders = [gevent.spawn(writer.append, b"green") for _ in range(100)]
        gevent.joinall(readers + appenders, raise_error=True)
        reports = []
        writer.submit(b"last").add_done_callback(lambda append: reports.append(append.result()))
    assert [reader.value.position for reader in readers] + reports == list(range(101))
