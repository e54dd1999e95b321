// The overview: problems, current figures, charts of the last hour and command statistics.

import { inCluster, loadHistory, may, session } from './api.js';
import { byteAxis, Chart, logarithmicAxis } from './chart.js';
import { h, refill } from './dom.js';
import { bytes, compact, count, duration, micros, percent, plural } from './format.js';
import { databases, infoRows, parseFields, parseInfo, sum } from './replies.js';
import { numberColumn, table } from './table.js';
import { clusterTotals, samplesOf } from './totals.js';
import { card, empty, facts, select, stat } from './widgets.js';

export const overview = {
  id: 'overview',
  title: 'Overview',
  summary: 'Load, latency and health.',
  icon: 'M1.5 8.5h3l2-5.5 3 10 2-4.5h3',
  needs: ['info'],
  perNode: true,
  open,
};

const INTERVAL_MS = 5000;
const PERIODS = [[300, 'Last 5 minutes'], [900, 'Last 15 minutes'], [3600, 'Last hour']];
const line = (field, label, color = 'color-0') => ({ field, label, color });
const CHARTS = [
  { title: 'Throughput', format: compact, series: [line('ops_per_sec', 'commands/s')] },
  {
    title: 'Latency',
    format: micros,
    axis: logarithmicAxis,
    series: [line('p50_us', 'p50'), line('p99_us', 'p99', 'color-1'), line('p999_us', 'p99.9', 'color-2')],
  },
  { title: 'Memory', format: bytes, axis: byteAxis, series: [line('used_memory', 'used')] },
  { title: 'Clients', format: compact, series: [line('clients', 'connected')] },
];
const COLUMNS = [
  { title: 'Command', kind: 'grow', cell: (row) => h('code', row.id.replace('|', ' ').toUpperCase()) },
  numberColumn('Calls', 'calls', count),
  numberColumn('Mean', 'usec_per_call', micros, 'minor'),
  numberColumn('p99', 'p99', micros, 'minor'),
  numberColumn('Total time', 'usec', micros),
];

function open(page) {
  const [alerts, stats, server] = [h('div.stack'), h('div.stats'), h('div')];
  const forwarding = session.hasStandalonePort && h('div');
  const cluster = page.node && clusterTotals();
  const isOther = page.node?.self === false;
  // Only the node that serves the console has a history with latencies.
  const charts = CHARTS.filter(({ title }) => !isOther || title !== 'Latency').map((options) => new Chart(options));
  const commands = table(COLUMNS, { sortBy: 'Total time', limit: 7, whenEmpty: empty('No commands yet') });
  let samples = [];
  let period;
  const draw = () => charts.forEach((chart) => chart.update(samples, period.value * 1000));
  page.show(alerts, cluster?.element, cluster && h('h2', `Node ${page.node.name}`), stats,
    isOther && h('p.muted', 'The charts of another node show only the time in which this view was open.'),
    h('div.columns', charts.map((chart) => chart.element), card('Commands', commands.element), card('Server', server),
      forwarding && card('Standalone port', forwarding)));

  page.poll(INTERVAL_MS, async () => {
    await cluster?.update();
    const fields = await page.target.info('all');
    const history = isOther ? { samples: samplesOf(page.node), interval_ms: INTERVAL_MS } : await loadHistory();
    const state = inCluster() && may('cluster|info') ? parseInfo(await page.target.call('CLUSTER', 'INFO')) : {};
    samples = history.samples;
    if (!period) {
      period = select('Period', PERIODS, shortestPeriod(history), draw);
      page.actions(period);
    }
    refill(alerts, problems({ ...fields, ...state }).map((text) => h('p.notice.warn', text)));
    refill(stats, figures(fields, samples.at(-1), isOther));
    refill(server, serverFacts(fields));
    if (forwarding) refill(forwarding, forwardingFacts(fields));
    const percentiles = (row) => parseFields(fields[`latency_percentiles_usec_${row.id}`] ?? '');
    commands.update(infoRows(fields, /^cmdstat_(.+)/).map((row) => ({ ...row, ...percentiles(row) })));
    draw();
  });
}

/** Returns the shortest period that shows all samples, in seconds. */
function shortestPeriod(history) {
  const recordedMs = history.samples.length * history.interval_ms;
  return (PERIODS.find(([seconds]) => seconds * 1000 >= recordedMs) ?? PERIODS.at(-1))[0];
}

function problems(fields) {
  const nearLimit = fields.maxmemory > 0 && fields.used_memory_dataset > 0.9 * fields.maxmemory;
  return [
    fields.loading === '1' && 'The server is loading its data. Tasks shows the progress.',
    fields.cluster_state === 'fail' && 'The cluster is down. Topology shows the state of each node.',
    fields.master_link_status === 'down' && 'This replica is not connected to its primary.',
    fields.rdb_last_bgsave_status === 'err' && 'The last snapshot failed. Check the server log.',
    fields.aof_last_write_status === 'err' && 'The append-only file cannot be written. Check the server log.',
    fields.backup_last_status === 'err' && 'The last backup failed. Check the server log.',
    nearLimit && fields.maxmemory_policy === 'noeviction' && 'Memory is above 90% of maxmemory. Writes fail at 100%.',
  ].filter(Boolean);
}

function figures(fields, latest, isOther) {
  const lookups = Number(fields.keyspace_hits) + Number(fields.keyspace_misses);
  const median = latest?.p50_us == null ? 'idle' : `median ${micros(latest.p50_us)}`;
  return [
    stat('Commands/s', count(latest?.ops_per_sec), `${compact(fields.total_commands_processed)} in total`),
    !isOther && stat('Latency p99', micros(latest?.p99_us), median),
    stat('Memory for data', bytes(fields.used_memory_dataset), fields.maxmemory > 0 ? `of ${bytes(fields.maxmemory)}` : 'no limit'),
    stat('Keys', count(sum(databases(fields), 'keys')), `${compact(sum(databases(fields), 'expires'))} with expiry`),
    stat('Hit rate', percent(fields.keyspace_hits / lookups), `of ${compact(lookups)} lookups`),
    stat('Clients', count(fields.connected_clients), `${count(fields.blocked_clients)} blocked`),
  ];
}

function serverFacts(fields) {
  const rate = (kibPerSecond) => `${bytes(kibPerSecond * 1024)}/s`;
  return facts([
    ['Version', `Holdfast ${fields.holdfast_version}`],
    ['Uptime', duration(fields.uptime_in_seconds)],
    ['Process', `${fields.process_id} · ${plural(fields.threads, 'thread')}`],
    ['Network in', rate(fields.instantaneous_input_kbps)],
    ['Network out', rate(fields.instantaneous_output_kbps)],
    ['Expired keys', count(fields.expired_keys)],
    ['Evicted keys', count(fields.evicted_keys)],
    ['Error replies', count(fields.total_error_replies)],
    ['Rejected connections', count(fields.rejected_connections)],
  ]);
}

function forwardingFacts(fields) {
  const requests = Number(fields.forwarded_requests);
  return facts([
    ['Forwarded requests', count(requests)],
    ['Mean time', micros(requests > 0 ? fields.forwarded_requests_usec / requests : null)],
    ['Interrupted', count(fields.forwarded_requests_interrupted)],
    ['Failed', count(fields.forwarded_requests_failed)],
    ['Memory for receipts', bytes(fields.forwarded_receipts_memory)],
  ]);
}
