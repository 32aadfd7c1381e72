// The cluster as a picture: racks with their bookies and metastore members.
/** @import {Bookie, Child, Daemon, Member, Overview, Rates, Tone} from './types' */
import {html} from './dom.js';
import {byteRate, bytes, counted, DOT, latency, short, UNKNOWN} from './format.js';
import {bookieAddress, bookieName, route} from './links.js';
import {bar, button, buttonGroup, diskUsage, heading, note, tag} from './widgets.js';

/** With more bookies, the healthy ones are small cells. */
const TILES_MAX = 24;
/** A bookie is slow if a latency exceeds both this multiple of the cluster's median and SLOW_MS. */
const SLOW_TIMES = 5;
const SLOW_MS = 50;
/** @type {((load: Rates) => number | null)[]} */
const LATENCIES = [(load) => load.write_latency.p50_ms, (load) => load.response_ms];

const ORDER = new Intl.Collator('en', {numeric: true});

/**
 * Returns a function that names the state of a bookie.
 * @param {Bookie[]} bookies
 * @returns {(bookie: Bookie) => [Tone, string]}
 */
export function bookieStates(bookies) {
  const limits = LATENCIES.map((of) => {
    const sorted = bookies.flatMap(({load}) => (load && of(load)) ?? []).sort((one, other) => one - other);
    return Math.max(SLOW_MS, SLOW_TIMES * (sorted[Math.floor(sorted.length / 2)] ?? 0));
  });
  return ({down, registered, unresponsive, state, load, warnings, incomplete_ledgers: incomplete}) => {
    if (down || unresponsive) return ['bad', registered ? 'unresponsive' : 'down'];
    if (warnings.length > 0) return ['bad', state === 'running' ? 'faulty' : state];
    if (state !== 'running') return [state === 'read-only' ? 'warn' : 'info', state];
    if (incomplete > 0) return ['warn', 'catching up'];
    return load && LATENCIES.some((of, index) => (of(load) ?? 0) > limits[index]) ? ['warn', 'slow'] : ['good', state];
  };
}

/** @param {string} address */
const hostOf = (address) => address.replace(/:\d+$/, '');

/**
 * Returns the rack of a member, even if it is down and cannot report it.
 * @param {Member} member
 * @param {Overview} overview
 */
function memberRack(member, {member_racks: reported, bookies}) {
  if (member.reachable) return member.rack;
  if (member.id in reported) return reported[member.id];
  // The daemon has never reached this member. If the others have no rack, it belongs with them.
  if (Object.values(reported).every((rack) => rack === null)) return null;
  const neighbors = bookies.filter((it) => hostOf(bookieName(it)) === hostOf(member.address));
  return new Set(neighbors.map((it) => it.rack)).size === 1 ? neighbors[0].rack : null;
}

/** @param {Overview} overview */
export function racks(overview) {
  const {bookies, metastore, member_loads: memberLoads, checked_at_ms: checkedAt} = overview;
  const members = metastore?.members ?? [];
  const rackOf = (/** @type {Member} */ member) => memberRack(member, overview);
  const names = [...new Set([...bookies.map((it) => it.rack), ...members.map(rackOf)])];
  names.sort((one, other) => Number(one === null) - Number(other === null) || ORDER.compare(one ?? '', other ?? ''));
  const stateOf = bookieStates(bookies);
  const busiest = Math.max(0, ...bookies.map((it) => it.load?.bytes_per_second ?? 0));
  const isLarge = bookies.length > TILES_MAX;
  const isCompact = isLarge && !route().has('details');
  const rack = (/** @type {string | null} */ name) => {
    const own = bookies.filter((it) => it.rack === name).sort((one, other) => ORDER.compare(bookieName(one), bookieName(other)));
    const isCell = (/** @type {Bookie} */ bookie) => isCompact && stateOf(bookie)[0] === 'good';
    const versions = new Set(own.filter((it) => isCompact && !it.down).map(version));
    const totals = [counted(own.length, 'bookie'), bytes(own.reduce((sum, it) => sum + it.stored_bytes, 0)), ...versions];
    return html('section', {class: 'rack'},
      html('div', {class: 'heading'}, html('h3', {}, name ?? 'No rack'), html('span', {class: 'quiet'}, own.length > 0 && totals.join(DOT))),
      html('div', {class: 'daemons'},
        own.some(isCell) && html('div', {class: 'cells'}, ...own.filter(isCell).map((it) => bookieCell(it, busiest))),
        ...own.filter((it) => !isCell(it)).map((it) => bookieTile(it, stateOf(it), busiest)),
        ...members.filter((it) => rackOf(it) === name).map((it) => memberTile(it, memberLoads[it.id]))));
  };
  const writable = bookies.filter((it) => it.state === 'running').length;
  const reachable = `${members.filter((it) => it.reachable).length} of ${members.length} members reachable`;
  return [
    heading('Racks', html('span', {class: 'controls'},
      [checkedAt !== null && `Bookies: ${writable} of ${bookies.length} writable`, metastore && `Metastore: ${reachable}, term ${metastore.term}`].filter(Boolean).join(DOT),
      isLarge && buttonGroup('View', button('Compact', {details: null}, isCompact), button('Details', {details: ''}, !isCompact)))),
    html('div', {class: isCompact ? 'racks compact' : 'racks'}, ...names.map(rack)),
    isCompact && note('A cell is a healthy bookie. Its upper bar is the disk usage, and its lower bar the write rate.'),
  ];
}

/** @param {Daemon} daemon */
const version = (daemon) => (daemon.version === null ? UNKNOWN : `v${daemon.version}`);

/**
 * @param {Bookie} bookie
 * @param {number} busiest The highest write rate of a bookie.
 */
function bookieCell(bookie, busiest) {
  const [disk, rate] = [diskUsage(bookie), bookie.load?.bytes_per_second ?? null];
  const title = [bookieName(bookie), `disk ${disk.text}`, `writes ${byteRate(rate)}`, version(bookie)].join('\n');
  return html('a', {href: bookieAddress(bookie.id), title}, disk.bar, bar(rate && rate / busiest));
}

/**
 * @param {Bookie} bookie
 * @param {[Tone, string]} state
 * @param {number} busiest The highest write rate of a bookie.
 */
function bookieTile(bookie, [tone, state], busiest) {
  const rate = bookie.load?.bytes_per_second ?? null;
  const p99 = bookie.load?.write_latency.p99_ms ?? null;
  const details = [counted(bookie.ledgers, 'ledger'), bytes(bookie.stored_bytes), p99 !== null && `p99 ${latency(p99)}`,
    bookie.group && `group ${bookie.group}`];
  return html('a', {class: `daemon ${tone}`, href: bookieAddress(bookie.id), title: bookie.reason},
    ...tileParts(bookie, bookieName(bookie), tag(tone, state)),
    meter('load', 'Writes', bar(rate && rate / busiest), byteRate(rate)),
    html('span', {class: 'details'}, details.filter(Boolean).join(DOT)));
}

/**
 * @param {Member} member
 * @param {number | undefined} load
 */
function memberTile(member, load) {
  const tone = member.reachable ? 'info' : 'bad';
  const attributes = {class: `daemon member ${tone}`, 'aria-current': route().get('member') === member.address && 'true'};
  const state = member.reachable ? tag(member.role === 'leader' ? 'info' : 'plain', member.role) : tag('bad', 'unreachable');
  return html('div', attributes, ...tileParts(member, member.address, state),
    html('span', {class: 'details'}, `Metastore${member.reachable && load !== undefined ? `${DOT}${short(load)} Raft entries/s` : ''}`));
}

/**
 * @param {Daemon} daemon
 * @param {string} name
 * @param {Child} state
 */
function tileParts(daemon, name, state) {
  const disk = diskUsage(daemon);
  return [
    html('span', {class: 'name', title: name}, name),
    state,
    meter('disk', 'Disk', disk.bar, disk.short),
    html('span', {class: 'version'}, version(daemon)),
  ];
}

/** @type {(kind: string, label: string, bar: Child, text: string) => HTMLElement} */
const meter = (kind, label, filled, text) =>
  html('span', {class: `meter ${kind}`}, html('span', {class: 'label'}, label), filled, html('span', {}, text));
