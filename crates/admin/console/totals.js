// The top of a cluster's overview: the totals, their charts, and one row per node.

import { session } from './api.js';
import { h, refill, setMessage } from './dom.js';
import { bytes, clock, compact, count, duration, percent, plural } from './format.js';
import { clusterCharts, clusterSamples, INTERVAL_MS, samplesOf, updateSamples } from './load.js';
import { askAll, byShard, describeMissing, nameOf, nodeName } from './nodes.js';
import { databases, sum } from './replies.js';
import { table } from './table.js';
import { card, stat, status } from './widgets.js';

const column = (title, kind, field, format) => ({ title, kind: `number ${kind}`, cell: (row) => format(row[field]) });
const COLUMNS = [
  { title: 'Node', cell: (row) => h('span.node-name', nodeName(row.node), row.error && status('bad', 'No answer')) },
  column('Commands/s', 'minor', 'ops', count),
  column('Keys', 'minor', 'keys', count),
  column('Memory', '', 'used_memory', bytes),
  column('Limit', 'detail', 'maxmemory', (limit) => (limit === '0' ? 'None' : bytes(limit))),
  column('Clients', 'minor', 'connected_clients', count),
  column('Uptime', 'detail', 'uptime_in_seconds', duration),
  { title: 'Version', kind: 'number detail', cell: (row) => row.holdfast_version },
];

export function clusterTotals() {
  const [stats, missing] = [h('div.stats'), h('p.notice.warn', { hidden: true })];
  const nodes = table(COLUMNS, { limit: 1000 });
  const [charts, caveat] = [clusterCharts(), h('p.muted', { hidden: true })];
  let samples = [];

  /** Asks all nodes, and returns the samples of the cluster. */
  async function update() {
    const rows = await askAll(byShard(session.nodes), async (target, { id }) => {
      await updateSamples(id);
      const fields = await target.info('server', 'clients', 'memory', 'stats', 'keyspace');
      return { ...fields, ops: samplesOf(id).at(-1)?.ops_per_sec ?? 0, keys: sum(databases(fields), 'keys') };
    });
    const answered = rows.filter((row) => !row.error);
    samples = clusterSamples(answered.map((row) => row.node.id));
    setMessage(missing, describeMissing(rows));
    refill(stats, figures(answered, rows.length));
    nodes.update(rows);
    return samples;
  }

  function draw(spanMs) {
    charts.forEach((chart) => chart.update(samples, spanMs));
    const startMs = Math.max(samples[0]?.time_ms + 2 * INTERVAL_MS, samples.at(-1)?.time_ms - spanMs);
    const late = session.nodes.filter(({ id }) => samplesOf(id)[0]?.time_ms > startMs)
      .map(({ id }) => `${nameOf(id)} before ${clock(samplesOf(id)[0].time_ms)}`);
    setMessage(caveat, late.length > 0 ? `A node's samples begin when it starts. The charts lack ${late.join(', ')}.` : '');
  }

  const grid = h('div.columns', charts.map((chart) => chart.element));
  return { element: [missing, h('h2', 'Whole cluster'), stats, grid, caveat, card('Nodes', nodes.element)], update, draw };
}

function figures(rows, members) {
  const primaries = rows.filter((row) => !row.node.replica);
  const lookups = sum(rows, 'keyspace_hits') + sum(rows, 'keyspace_misses');
  const shards = session.nodes.filter((node) => node.ranges.length > 0).length;
  return [
    stat('Nodes', `${rows.length} of ${members}`, plural(shards, 'shard')),
    stat('Commands/s', count(sum(primaries, 'ops')), 'on the primaries'),
    stat('Memory', bytes(sum(rows, 'used_memory')), `primaries ${bytes(sum(primaries, 'used_memory'))}`),
    stat('Keys', count(sum(primaries, 'keys')), 'without their copies'),
    stat('Hit rate', percent(sum(rows, 'keyspace_hits') / lookups), `of ${compact(lookups)} lookups`),
    stat('Clients', count(sum(rows, 'connected_clients')), `${count(sum(rows, 'blocked_clients'))} blocked`),
  ];
}
