// The read-only web console. Polls the cluster every two seconds.
// User-supplied names are always inserted as text, never as HTML.
'use strict';

const INTERVAL_MS = 2000;
const PAGE = 50;
const SAMPLES_MAX = 90;
// A bookie is slow if its recent latency exceeds both this multiple of the median and SLOW_MS.
const SLOW_TIMES = 5;
const SLOW_MS = 50;
// The weight of the newest sample in the moving average.
const NEWEST_PART = 0.25;

const find = (id) => document.getElementById(id);

/** Makes an element. Strings among the children become text. */
function make(tag, properties = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(properties)) {
    if (name.startsWith('aria-')) element.setAttribute(name, value);
    else element[name] = value;
  }
  element.append(...children.filter((child) => child !== null));
  return element;
}

/** Fetches JSON. Paths are relative, so that the console works under any path prefix. */
async function read(path, parameters = {}) {
  const response = await fetch(`${path}?${new URLSearchParams(parameters)}`, {cache: 'no-store'});
  if (!response.ok) throw new Error((await response.text()).trim() || response.statusText);
  return response.json();
}

function bytes(count) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  let unit = 0;
  for (; count >= 1024 && unit < units.length - 1; unit++) count /= 1024;
  return `${count >= 100 || unit === 0 ? Math.round(count) : count.toFixed(1)} ${units[unit]}`;
}

const whole = (number) => Math.round(number).toLocaleString('en-US');
const time = (ms) => (ms === null ? '-' : ms < 10 ? `${ms.toFixed(1)} ms` : `${whole(ms)} ms`);
const date = (ms) => new Date(ms).toISOString().slice(0, 19).replace('T', ' ');

function median(numbers) {
  const sorted = numbers.filter((number) => number !== null).sort((a, b) => a - b);
  return sorted.length ? sorted[Math.floor(sorted.length / 2)] : 0;
}

function cell(content, className = '') {
  return make('td', {className}, typeof content === 'string' ? content : content ?? '-');
}

/** Fills a table. Each head that begins with a space is that of a column of numbers. */
function fill(table, heads, rows) {
  const head = heads.map((text) =>
    make('th', {scope: 'col', className: text.startsWith(' ') ? 'number' : ''}, text.trim()));
  table.replaceChildren(make('thead', {}, make('tr', {}, ...head)), make('tbody', {}, ...rows));
}

// ---- rates ----

let before = null;
const lately = {addMs: {}, answerMs: {}};
const curves = {entries: [], bytes: [], latency: []};

/** Updates and returns the moving average of a bookie's latency. */
function smooth(name, bookie, ms) {
  const mean = lately[name][bookie] ?? null;
  const next = ms === null || mean === null ? (ms ?? mean) : mean + NEWEST_PART * (ms - mean);
  return (lately[name][bookie] = next);
}

/** Computes each bookie's rates from two samples of its counters. */
function rates(loads, now) {
  const result = {};
  for (const [bookie, load] of Object.entries(loads)) {
    const last = before?.loads[bookie];
    const seconds = before ? (now - before.now) / 1000 : 0;
    if (!load) {
      result[bookie] = null;
    } else if (load.refused) {
      // The bookie is up, but its load is unknown.
      continue;
    } else if (last && load.adds >= last.adds) {
      const adds = load.adds - last.adds;
      result[bookie] = {
        entries: (load.added_entries - last.added_entries) / seconds,
        bytes: (load.added_bytes - last.added_bytes) / seconds,
        addMs: adds ? (load.add_micros - last.add_micros) / adds / 1000 : null,
        answerMs: load.answer_ms,
      };
    } else {
      result[bookie] = {entries: 0, bytes: 0, addMs: null, answerMs: load.answer_ms};
    }
  }
  for (const [bookie, rate] of Object.entries(result)) {
    if (rate) for (const name of ['addMs', 'answerMs']) rate[name] = smooth(name, bookie, rate[name]);
  }
  before = {loads, now};
  return result;
}

function curve(title, samples, text) {
  const most = Math.max(...samples, 1e-9);
  const step = 100 / (SAMPLES_MAX - 1);
  const start = 100 - (samples.length - 1) * step;
  const points = samples.map((sample, i) => `${start + i * step},${31 - (sample / most) * 29}`);
  const svg = document.createElementNS('http://www.w3.org/2000/svg', 'svg');
  svg.setAttribute('viewBox', '0 0 100 32');
  svg.setAttribute('preserveAspectRatio', 'none');
  svg.setAttribute('aria-hidden', 'true');
  const path = document.createElementNS('http://www.w3.org/2000/svg', 'path');
  path.setAttribute('d', points.length ? `M${points.join('L')}` : '');
  svg.append(path);
  return make('figure', {}, make('figcaption', {}, title, make('strong', {}, text)), svg);
}

function showCurves(all) {
  const known = Object.values(all).filter((rate) => rate);
  const sum = (name) => known.reduce((total, rate) => total + rate[name], 0);
  const slowest = Math.max(0, ...known.map((rate) => rate.addMs ?? 0));
  const latest = {entries: sum('entries'), bytes: sum('bytes'), latency: slowest};
  for (const [name, value] of Object.entries(latest)) {
    curves[name].push(value);
    if (curves[name].length > SAMPLES_MAX) curves[name].shift();
  }
  find('curves').replaceChildren(
    curve('Replica writes/s', curves.entries, whole(latest.entries)),
    curve('Bytes written/s, all replicas', curves.bytes, bytes(latest.bytes)),
    curve('Mean write latency, slowest bookie', curves.latency, time(latest.latency)));
}

// ---- the cluster ----

let bookies = new Map();

function showBookies(list, all, loads) {
  bookies = new Map(list.map((bookie) => [bookie.id, bookie]));
  const usual = median(Object.values(all).map((rate) => rate?.addMs ?? null));
  const usualAnswer = median(Object.values(all).map((rate) => rate?.answerMs ?? null));
  const isSlow = (ms, usually) => ms !== null && ms > SLOW_MS && ms > SLOW_TIMES * usually;
  const rows = list.map((bookie) => {
    const rate = all[bookie.id];
    const isAway = bookie.state === 'away';
    let trouble = isAway ? 2 : 0;
    let state = isAway ? 'down' : bookie.state;
    if (!isAway && rate === null) [trouble, state] = [2, 'unresponsive'];
    else if (rate && (isSlow(rate.addMs, usual) || isSlow(rate.answerMs, usualAnswer))) [trouble, state] = [1, 'slow'];
    const lacks = bookie.incomplete_ledgers ? `, missing up to ${bytes(bookie.missing_bytes)}` : '';
    const note = loads[bookie.id]?.refused ? ', load not shown: upgrade the bookie' : '';
    const row = make('tr', {className: ['', 'slow', 'away'][trouble], title: bookie.reason ?? bookie.id},
      cell(bookie.address ?? bookie.id, 'name'), cell(bookie.rack ?? '-'),
      cell(make('span', {className: ['good', 'warn', 'bad'][trouble || (bookie.reason ? 1 : 0)]},
        state + lacks + note)),
      cell(whole(bookie.ledgers), 'number'),
      cell(bookie.free_bytes === null ? '-' : bytes(bookie.free_bytes), 'number'),
      cell(rate ? whole(rate.entries) : '-', 'number'), cell(rate ? bytes(rate.bytes) : '-', 'number'),
      cell(time(rate?.addMs ?? null), 'number'), cell(time(rate?.answerMs ?? null), 'number'));
    return {trouble, rack: bookie.rack ?? '', name: bookie.address ?? bookie.id, row};
  });
  rows.sort((a, b) => b.trouble - a.trouble || a.rack.localeCompare(b.rack) || a.name.localeCompare(b.name));
  fill(find('bookies'), ['Address', 'Rack', 'State', ' Ledgers', ' Free', ' Entries/s', ' Bytes/s', ' Write latency', ' Response time'],
    rows.map(({row}) => row));
  const running = list.filter((bookie) => bookie.state === 'running').length;
  find('bookies-count').textContent = `${running} of ${list.length} writable`;
}

function showMetastore({term, members}) {
  find('term').textContent = `term ${term}`;
  find('members').replaceChildren(...members.map((member) => make('li', {title: member.id},
    member.address, ' ',
    make('span', {className: member.reachable ? 'good' : 'bad'}, member.reachable ? member.role : 'unreachable'))));
}

/** Shows the daemon's evaluation of the cluster. The page adds no judgement of its own. */
function showHealth(status) {
  const {problems, warnings} = status;
  const counted = ({length}, noun) => `${length} ${noun}${length === 1 ? '' : 's'}`;
  const isUnhealthy = status.health ? status.health === 'unhealthy' : problems.length > 0;
  // For compatibility, the status lists some warnings as problems.
  const lines = [...new Set([...problems, ...warnings])];
  const health = find('health');
  health.className = isUnhealthy ? 'bad' : lines.length ? 'warn' : 'good';
  const healthy = lines.length ? `Healthy, ${counted(lines, 'warning')}` : 'Healthy';
  const text = isUnhealthy ? counted(problems, 'problem') : healthy;
  // Only a change is read aloud.
  if (health.textContent !== text) health.textContent = text;
  find('problems').replaceChildren(...lines.map((line) =>
    make('li', {className: isUnhealthy && problems.includes(line) ? '' : 'warning'}, line)));
  find('cluster').textContent = `cluster ${status.metastore.cluster}`;
}

// ---- the logs ----

let from = 0;

async function showLogs() {
  const {count, logs} = await read('logs', {find: find('find').value, from});
  const rows = logs.map((log) => make('tr', {},
    cell(make('a', {href: `#log=${encodeURIComponent(log.log)}`}, log.log), 'name'),
    ...(log.error ? [cell('?', 'number'), cell('?', 'number'), cell('?', 'number'), cell(log.error), cell('')] : [
      cell(whole(log.next - log.first), 'number'), cell(bytes(log.bytes), 'number'), cell(whole(log.segments), 'number'),
      cell(`${log.writer}${log.open ? '' : ' (closed)'}`, 'name'), cell(date(log.segment_created_at_ms))])));
  fill(find('logs'), ['Name', ' Records', ' Size', ' Segments', 'Writer', 'Last segment (UTC)'], rows);
  find('logs-count').textContent = whole(count);
  const turn = (text, to, possible) =>
    make('button', {disabled: !possible, onclick: () => { from = to; showLogs().catch(fail); }}, text);
  find('pages').replaceChildren(...(count > PAGE ? [
    turn('Previous', Math.max(0, from - PAGE), from > 0), ' ', turn('Next', from + PAGE, from + PAGE < count),
    ` ${whole(from + 1)} to ${whole(Math.min(from + PAGE, count))}`] : []));
}

// ---- one log ----

const shown = {name: null, segment: null, position: null, follow: false};

function showCopies(ledger) {
  const names = [...new Set(ledger.fragments.flatMap((fragment) => fragment.bookies))];
  const end = ledger.last_entry === null ? 'the end' : whole(ledger.last_entry);
  const heads = ledger.fragments.map((fragment, i) => {
    const next = ledger.fragments[i + 1];
    return `entries ${whole(fragment.first_entry)} to ${next ? whole(next.first_entry - 1) : end}`;
  });
  const striped = ledger.ensemble > ledger.write_quorum;
  const rows = names.map((id) => {
    const bookie = bookies.get(id);
    const isAway = !bookie || bookie.state === 'away';
    const cells = ledger.fragments.map((fragment) => {
      if (!fragment.bookies.includes(id)) return cell('');
      const text = isAway ? 'missing' : striped ? `${ledger.write_quorum} of ${ledger.ensemble}` : 'all';
      return cell(make('span', {className: isAway ? 'copy bad' : 'copy'}, text));
    });
    return make('tr', {}, cell(bookie?.address ?? id, 'name'), ...cells);
  });
  const table = make('table', {className: 'copies'});
  fill(table, ['Bookie', ...heads], rows);
  const summary = `ledger ${ledger.ledger}, ${ledger.state}: ${ledger.write_quorum} replicas of each entry, ` +
    `confirmed when ${ledger.ack_quorum} are durable`;
  return [make('p', {className: 'quiet'}, summary),
    make('div', {className: 'scroll', tabIndex: 0, role: 'region', 'aria-label': 'Replicas'}, table)];
}

async function showRecords(log) {
  const position = shown.follow ? Math.max(log.first, log.next - 20) : shown.position;
  let records;
  try {
    records = await read('records', {name: log.log, from: position});
  } catch (error) {
    return [make('p', {className: 'quiet'}, `Records are not shown: ${error.message}`)];
  }
  const lines = records.flatMap((record) => {
    const text = record.text ?? `(base64) ${record.base64}`;
    return [make('b', {}, `${record.position} `), text.endsWith('\n') ? text : `${text}\n`];
  });
  const go = (text, to, possible) => make('button', {disabled: !possible, onclick: () => {
    Object.assign(shown, {position: to, follow: false});
    showLog().catch(fail);
  }}, text);
  const follow = make('button', {'aria-pressed': String(shown.follow), onclick: () => {
    shown.follow = !shown.follow;
    showLog().catch(fail);
  }}, shown.follow ? 'Following' : 'Follow');
  return [make('div', {className: 'controls'},
    go('First', log.first, position > log.first), go('Previous', Math.max(log.first, position - PAGE), position > log.first),
    go('Next', position + PAGE, position + PAGE < log.next), go('Last', Math.max(log.first, log.next - PAGE), true), follow),
  make('div', {className: 'scroll', tabIndex: 0, role: 'region', 'aria-label': 'Records'},
    make('pre', {className: 'records'}, ...(lines.length ? lines : ['no records in this range'])))];
}

async function showLog() {
  const {log, earlier_segments: earlier, segments} = await read('log', {name: shown.name});
  if (shown.name !== log.log) return;
  const selected = segments.find(({first}) => first === shown.segment) ?? segments.at(-1);
  shown.position = Math.max(shown.position ?? selected?.first ?? 0, log.first);
  const buttons = segments.map((segment, i) => {
    const end = segments[i + 1]?.first ?? log.next;
    const size = segment.ledger?.length_bytes;
    const range = end > segment.first ? `${whole(segment.first)} to ${whole(end - 1)}` : 'no records';
    const state = !segment.ledger ? 'lost' : segment.ledger.state === 'closed' ? '' : 'open';
    return make('button', {className: state, 'aria-pressed': String(segment === selected), onclick: () => {
      Object.assign(shown, {segment: segment.first, position: segment.first, follow: false});
      showLog().catch(fail);
    }}, range, make('br'), state || bytes(size ?? 0));
  });
  const facts = `${whole(log.next - log.first)} records, ${bytes(log.bytes)}, epoch ${log.epoch}, ` +
    `written by ${log.writer}${log.open ? '' : ' (closed)'}${log.announcement ? `, at ${log.announcement}` : ''}`;
  const records = await showRecords(log);
  const focused = document.activeElement?.textContent;
  find('log').replaceChildren(
    make('p', {}, make('a', {href: '#'}, 'All logs')),
    make('h2', {}, log.log, ' ', make('span', {}, facts)),
    make('p', {className: 'quiet'}, earlier ? `${whole(earlier)} earlier segments, then:` : 'Segments:'),
    make('div', {className: 'segments'}, ...buttons),
    ...(selected?.ledger ? showCopies(selected.ledger) : []),
    ...records);
  // The element with the focus was replaced by its successor.
  const button = [...find('log').querySelectorAll('button')].find(({textContent}) => textContent === focused);
  button?.focus({preventScroll: true});
}

function route() {
  const match = location.hash.match(/^#log=(.*)$/);
  const name = match ? decodeURIComponent(match[1]) : null;
  if (name !== shown.name) Object.assign(shown, {name, segment: null, position: null, follow: false});
  find('overview').hidden = name !== null;
  find('log').hidden = name === null;
  (name === null ? showLogs() : showLog()).catch(fail);
}

// ---- the loop ----

function fail(error) {
  const health = find('health');
  health.className = 'bad';
  health.textContent = `Request failed: ${error.message}`;
}

async function update() {
  try {
    const [status, loads] = await Promise.all([read('status'), read('loads')]);
    const all = rates(loads, performance.now());
    showHealth(status);
    showCurves(all);
    showBookies(status.bookies, all, loads);
    showMetastore(status.metastore);
    if (shown.name !== null) await showLog();
    else if (document.activeElement?.closest('#logs') === null) await showLogs();
  } catch (error) {
    fail(error);
  }
  setTimeout(update, document.hidden ? 5 * INTERVAL_MS : INTERVAL_MS);
}

addEventListener('hashchange', route);
find('find').addEventListener('input', () => { from = 0; showLogs().catch(fail); });
route();
update();
