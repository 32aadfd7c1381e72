"""Scrapes the daemons as Prometheus would, and lets `promtool` evaluate the shipped alerts on the result."""

import asyncio
import contextlib
import json
import re
import shutil
import time

from launcher.cluster import Daemon
from launcher.processes import Process, first_of, require

from .clients import ROOT
from .cluster import SoakCluster
from .progress import report

RULES = ROOT / "scripts/monitoring/alerts.yml"
# Only these metrics are kept.
METRICS = frozenset(re.findall(r"inkfast_\w+", RULES.read_text()))
# The interval of scrapes and evaluations, and the default scrape timeout of Prometheus, in seconds.
INTERVAL = 2
SCRAPE_TIMEOUT = 10

HTTP_ADDRESS = re.compile(r"over HTTP address=127\.0\.0\.1:(\d+)")
SAMPLE = re.compile(r"^(\w+)(?:\{(.*)\})? (\S+)$", re.MULTILINE)

# The value of each series, such as `up{job="inkfast",instance="m1"}`.
Scrape = dict[str, str]


class Recording:
    """The metrics of all daemons during a period, with one scrape for each interval."""

    def __init__(self) -> None:
        self.name = f"from {time.strftime('%H:%M:%S', time.gmtime())}"
        self.began = time.monotonic()
        self.scrapes: list[Scrape] = []

    def add(self, scrape: Scrape) -> None:
        """A late scrape also fills the intervals that it has missed, so that the rules see the real durations."""
        while len(self.scrapes) * INTERVAL <= time.monotonic() - self.began:
            self.scrapes.append(scrape)

    def as_test(self) -> dict[str, object]:
        """Returns a test case of `promtool`, which passes if no critical alert fires at any time."""
        inputs = []
        for series in sorted({series for scrape in self.scrapes for series in scrape}):
            values = [scrape.get(series, "stale") for scrape in self.scrapes]
            inputs.append({"series": series, "values": " ".join(values)})
        end = f"{len(self.scrapes) * INTERVAL}s"
        fired = f'count_over_time(ALERTS{{severity="critical",alertstate="firing"}}[{end}])'
        return {
            "name": self.name,
            "interval": f"{INTERVAL}s",
            "input_series": inputs,
            "promql_expr_test": [{"expr": fired, "eval_time": end, "exp_samples": []}],
        }


class Scraper:
    def __init__(self, cluster: SoakCluster) -> None:
        self.cluster = cluster
        self._ports: dict[Process, int] = {}

    async def scrape(self) -> Scrape:
        # A restore begins with destroyed members. An alert that they are down would be true.
        targets = [daemon for daemon in self.cluster.daemons if daemon.directory.exists()]
        scrape: Scrape = {}
        for values in await asyncio.gather(*(self._scrape_daemon(daemon) for daemon in targets)):
            scrape.update(values)
        return scrape

    async def _scrape_daemon(self, daemon: Daemon) -> Scrape:
        target = f'job="inkfast",instance="{daemon.name}"'
        done = await first_of([asyncio.create_task(self._fetch(daemon))], SCRAPE_TIMEOUT)
        text = done.result() if done else ""
        values = {f"up{{{target}}}": "1" if text else "0"}
        for name, labels, value in SAMPLE.findall(text):
            if name in METRICS:
                values[f"{name}{{{target},{labels}}}"] = value
        return values

    async def _fetch(self, daemon: Daemon) -> str:
        """Returns the daemon's metrics, or an empty string if it does not serve them now."""
        process = daemon.process
        if process is None:
            return ""
        if process not in self._ports:
            if not (address := HTTP_ADDRESS.search(process.errors())):
                return ""
            self._ports[process] = int(address[1])
        try:
            reader, writer = await asyncio.open_connection("127.0.0.1", self._ports[process])
            with contextlib.closing(writer):
                writer.write(b"GET /metrics HTTP/1.0\r\n\r\n")
                response = (await reader.read()).decode()
        except OSError:
            return ""
        head, _, body = response.partition("\r\n\r\n")
        return body if " 200 OK" in head else ""


async def require_no_critical_alerts(cluster: SoakCluster, recordings: list[Recording]) -> None:
    # A short run ends before the alerts about missing metrics can fire.
    series = {series for recording in recordings for scrape in recording.scrapes for series in scrape}
    require(any(it.startswith("inkfast_cluster_unhealthy{") for it in series), "no scrape has the cluster's health")
    if not shutil.which("promtool"):
        report("skipped: the alerts, which need `promtool`")
        return

    tests = [recording.as_test() for recording in recordings if recording.scrapes]
    content = {"rule_files": [str(RULES)], "evaluation_interval": f"{INTERVAL}s", "tests": tests}
    # JSON is valid YAML.
    path = cluster.supervisor.logs / "alerts.test.json"
    path.write_text(json.dumps(content, indent=1))
    promtool = await cluster.supervisor.start("promtool", ["promtool", "test", "rules", path], {})
    output = await promtool.output()
    require(await promtool.wait() == 0, f"the check of the critical alerts has failed: {output}{promtool.errors()}")
