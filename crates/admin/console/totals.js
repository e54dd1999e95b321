// The top of a cluster's overview: the totals, and one row per node.

import { session } from './api.js';
import { h, refill, setMessage } from './dom.js';
import { bytes, compact, count, duration, percent, plural } from './format.js';
import { askAll, byShard, describeMissing, nodeName } from './nodes.js';
import { databases, sum } from './replies.js';
import { table } from './table.js';
import { card, stat, status } from './widgets.js';

const MAX_SAMPLES = 720;
/** The load of each node while the overview was open, by node id. */
const samples = new Map();

const column = (title, kind, field, format) => ({ title, kind: `number ${kind}`, cell: (row) => format(row[field]) });
const COLUMNS = [
  { title: 'Node', cell: (row) => h('span.node-name', nodeName(row.node), row.error && status('bad', 'No answer')) },
  column('Commands/s', 'minor', 'instantaneous_ops_per_sec', count),
  column('Keys', 'minor', 'keys', count),
  column('Memory', '', 'used_memory', bytes),
  column('Limit', 'detail', 'maxmemory', (limit) => (limit === '0' ? 'None' : bytes(limit))),
  column('Clients', 'minor', 'connected_clients', count),
  column('Uptime', 'detail', 'uptime_in_seconds', duration),
  { title: 'Version', kind: 'number detail', cell: (row) => row.holdfast_version },
];

export const samplesOf = (node) => samples.get(node.id) ?? [];

export function clusterTotals() {
  const [stats, missing] = [h('div.stats'), h('p.notice.warn', { hidden: true })];
  const nodes = table(COLUMNS, { limit: 1000 });

  async function update() {
    const rows = await askAll(byShard(session.nodes), async (target) => {
      const fields = await target.info('server', 'clients', 'memory', 'stats', 'keyspace');
      return { ...fields, keys: sum(databases(fields), 'keys') };
    });
    const answered = rows.filter((row) => !row.error);
    answered.forEach(record);
    setMessage(missing, describeMissing(rows));
    refill(stats, figures(answered, rows.length));
    nodes.update(rows);
  }

  return { element: [missing, h('h2', 'Whole cluster'), stats, card('Nodes', nodes.element)], update };
}

function record({ node, instantaneous_ops_per_sec: ops, used_memory: used, connected_clients: clients }) {
  const sample = { time_ms: Date.now(), ops_per_sec: +ops, used_memory: +used, clients: +clients };
  samples.set(node.id, [...samplesOf(node), sample].slice(-MAX_SAMPLES));
}

function figures(rows, members) {
  const primaries = rows.filter((row) => !row.node.replica);
  const lookups = sum(rows, 'keyspace_hits') + sum(rows, 'keyspace_misses');
  const shards = session.nodes.filter((node) => node.ranges.length > 0).length;
  return [
    stat('Nodes', `${rows.length} of ${members}`, plural(shards, 'shard')),
    stat('Commands/s', count(sum(primaries, 'instantaneous_ops_per_sec')), 'on the primaries'),
    stat('Memory', bytes(sum(rows, 'used_memory')), `primaries ${bytes(sum(primaries, 'used_memory'))}`),
    stat('Keys', count(sum(primaries, 'keys')), 'without their copies'),
    stat('Hit rate', percent(sum(rows, 'keyspace_hits') / lookups), `of ${compact(lookups)} lookups`),
    stat('Clients', count(sum(rows, 'connected_clients')), `${count(sum(rows, 'blocked_clients'))} blocked`),
  ];
}
