// The overview: problems, current figures, charts of the last hour and command statistics.

import { session } from './api.js';
import { h, refill } from './dom.js';
import { bytes, compact, count, duration, micros, percent, plural } from './format.js';
import { INTERVAL_MS, nodeCharts, samplesOf, updateSamples } from './load.js';
import { databases, infoRows, parseFields, sum } from './replies.js';
import { numberColumn, table } from './table.js';
import { clusterTotals } from './totals.js';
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

const PERIODS = [[300, 'Last 5 minutes'], [900, 'Last 15 minutes'], [3600, 'Last hour']];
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
  const charts = nodeCharts();
  const commands = table(COLUMNS, { sortBy: 'Total time', limit: 7, whenEmpty: empty('No commands yet') });
  let period;
  function draw() {
    cluster?.draw(period.value * 1000);
    charts.forEach((chart) => chart.update(samplesOf(page.node?.id), period.value * 1000));
  }
  page.show(alerts, cluster?.element, cluster && h('h2', `Node ${page.node.name}`), stats,
    h('div.columns', charts.map((chart) => chart.element), card('Commands', commands.element), card('Server', server),
      forwarding && card('Standalone port', forwarding)));

  page.poll(INTERVAL_MS, async () => {
    const shown = await (cluster ? cluster.update() : updateSamples().then(() => samplesOf()));
    if (!period) {
      period = select('Period', PERIODS, shortestPeriod(shown), draw);
      page.actions(period);
    }
    draw();
    const fields = await page.target.info('all');
    refill(alerts, problems(fields).map((text) => h('p.notice.warn', text)));
    refill(stats, figures(fields, samplesOf(page.node?.id).at(-1)));
    refill(server, serverFacts(fields));
    if (forwarding) refill(forwarding, forwardingFacts(fields));
    const percentiles = (row) => parseFields(fields[`latency_percentiles_usec_${row.id}`] ?? '');
    commands.update(infoRows(fields, /^cmdstat_(.+)/).map((row) => ({ ...row, ...percentiles(row) })));
  });
}

/** Returns the shortest period that shows all samples, in seconds. */
function shortestPeriod(samples) {
  const recordedMs = samples.length * INTERVAL_MS;
  return (PERIODS.find(([seconds]) => seconds * 1000 >= recordedMs) ?? PERIODS.at(-1))[0];
}

function problems(fields) {
  const nearLimit = fields.maxmemory > 0 && fields.used_memory_dataset > 0.9 * fields.maxmemory;
  return [
    fields.loading === '1' && 'The server is loading its data. Tasks shows the progress.',
    fields.master_link_status === 'down' && 'This replica is not connected to its primary.',
    fields.rdb_last_bgsave_status === 'err' && 'The last snapshot failed. Check the server log.',
    fields.aof_last_write_status === 'err' && 'The append-only file cannot be written. Check the server log.',
    fields.backup_last_status === 'err' && 'The last backup failed. Check the server log.',
    nearLimit && fields.maxmemory_policy === 'noeviction' && 'Memory is above 90% of maxmemory. Writes fail at 100%.',
  ].filter(Boolean);
}

function figures(fields, latest) {
  const lookups = Number(fields.keyspace_hits) + Number(fields.keyspace_misses);
  const median = latest?.p50_us == null ? 'idle' : `median ${micros(latest.p50_us)}`;
  return [
    stat('Commands/s', count(latest?.ops_per_sec), `${compact(fields.total_commands_processed)} in total`),
    stat('Latency p99', micros(latest?.p99_us), median),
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
