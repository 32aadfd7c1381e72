// The modules that need no browser.
import assert from 'node:assert/strict';
import {test} from 'node:test';

import {bytes, duration, timestamp, UNKNOWN, whole} from '../../client/cli/src/http/console/web/format.js';
import {formatJson} from '../../client/cli/src/http/console/web/json.js';
import {health} from '../../client/cli/src/http/console/web/problems.js';
import {bookieStates} from '../../client/cli/src/http/console/web/racks.js';
import {runs, thinned, timeTicks, valueTicks} from '../../client/cli/src/http/console/web/series.js';

const formatted = (text, isIndented) => formatJson(text, isIndented)?.map((piece) => piece.text).join('');

test('JSON keeps large numbers, repeated keys and escapes', () => {
  const text = '{"id":12345678901234567890,"id":[1.0,{ }],"a\\"b":"x, {y}: z"}\n';
  assert.equal(formatted(text, false), '{"id": 12345678901234567890, "id": [1.0, {}], "a\\"b": "x, {y}: z"}');
  assert.equal(formatted('{"a":[1,[]]}', true), '{\n  "a": [\n    1,\n    []\n  ]\n}');
});

test('other text is not formatted as JSON', () => {
  for (const text of ['', '7', 'null', '"a"', '{"cut": "of', '{a: 1}']) assert.equal(formatJson(text, true), null, text);
});

test('unknown figures are not shown as zero', () => {
  assert.deepEqual([whole(null), bytes(undefined), whole(0), bytes(0)], [UNKNOWN, UNKNOWN, '0', '0 B']);
});

test('sizes and times have readable units', () => {
  assert.deepEqual([1023, 1536, 5 * 2 ** 30].map(bytes), ['1023 B', '1.5 KiB', '5 GiB']);
  assert.deepEqual([250, 59_000, 90_000, 7 * 86_400_000].map(duration), ['250 ms', '59 s', '1 min 30 s', '7 d']);
  assert.deepEqual([1, 1e18].map(timestamp), ['1970-01-01 00:00:00.001', '1000000000000000000 ms']);
});

test('axes have round ticks that cover the values', () => {
  assert.deepEqual(valueTicks(470, 1000), [0, 200, 400, 600]);
  assert.deepEqual(valueTicks(0, 1000), [0, 1, 2]);
  assert.deepEqual(valueTicks(35 * 1024, 1024), [0, 20 * 1024, 40 * 1024]);
  assert.deepEqual(valueTicks(1.4 * 2 ** 20, 1024).map(bytes), ['0 B', '512 KiB', '1 MiB', '1.5 MiB']);
  assert.deepEqual(timeTicks(1, 3_600_001, 4), [900_000, 1_800_000, 2_700_000, 3_600_000]);
});

test('thinning keeps peaks and gaps', () => {
  const points = [[0, 1], [5, 9], [10, null], [20, null], [25, 4]];
  assert.deepEqual(thinned(points, 10, true), [[5, 9], [10, null], [25, 4]]);
  assert.deepEqual(runs(thinned(points, 10, false)), [[[5, 5]], [[25, 4]]]);
});

test('the headline names an unfinished restore', () => {
  const overview = {findings: [{severity: 'warning'}], error: null, checked_at_ms: 0, now_ms: 0, check_interval_ms: 1};
  assert.deepEqual([0, 31].map((count) => health({...overview, restoring_logs: count})[1]), ['Healthy, 1 warning', 'Restore unfinished']);
});

test('a registered bookie is not called down', () => {
  assert.deepEqual([true, false].map((registered) => bookieStates([])({down: true, registered})[1]), ['unresponsive', 'down']);
});
