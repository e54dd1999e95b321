// The topology view: primaries, replicas and replication lag, and the slots of a cluster.

import { call, inCluster, info, may } from './api.js';
import { h, refill, setMessage } from './dom.js';
import { bytes, count, duration, plural } from './format.js';
import { infoRows, parseInfo, toObject } from './replies.js';
import { loadMigrations, loadNodes, printRanges, slotMap, SLOTS } from './slots.js';
import { table } from './table.js';
import { migrationTable } from './tasks.js';
import { card, empty, stat, status, swatch, tag } from './widgets.js';

export const topology = {
  id: 'topology',
  title: 'Topology',
  summary: 'Nodes and replication, as this server sees them.',
  icon: 'M6 2h4v3.5H6zM1.5 10.5h4V14h-4zM10.5 10.5h4V14h-4zM8 5.5V8M3.5 10.5V8h9v2.5',
  needs: ['info'],
  open(page) {
    if (inCluster() && may('cluster|nodes', 'cluster|shards', 'cluster|info')) openCluster(page);
    else openReplication(page);
  },
};

const REFRESH_MS = 2000;
const ONLINE = ['good', 'Online'];
const SYNCING = ['warn', 'Syncing'];
const FAILED = ['bad', 'Failed'];
const NODE = { title: 'Node', cell: nodeName };
const ROLE = { title: 'Role', kind: 'minor', cell: (node) => (node.replica ? 'Replica' : 'Primary') };
const STATE = { title: 'State', cell: (node) => status(...node.state) };
const OFFSET = { title: 'Offset', kind: 'number detail', cell: (node) => count(node.offset) };
const LAG = { title: 'Lag', kind: 'number', cell: (node) => node.replica && bytes(Math.max(0, node.lag)) };

function nodeName(node) {
  const mark = node.replica ? h('span.branch') : swatch(node.color ?? 'color-0');
  return h('span.node-name', mark, h('code', node.address), node.self && tag('this node'));
}

function openCluster(page) {
  const [stats, map, problem] = [h('div.stats'), h('div.padded.stack'), h('p.notice.bad', { hidden: true })];
  const risk = h('p.notice.warn', { hidden: true });
  const members = table([
    NODE,
    ROLE,
    STATE,
    { title: 'Slots', kind: 'grow minor', cell: (node) => printRanges(node.ranges) },
    { title: 'ID', kind: 'detail', cell: (node) => h('code.muted', { title: node.id }, node.id.slice(0, 8)) },
    { title: 'Consensus', kind: 'detail', cell: (node) => node.consensus },
    OFFSET,
    LAG,
  ], { limit: 1000 });
  const moves = migrationTable();
  const movesCard = card('Running migrations', moves.element);
  const legend = h('div.legend', h('span', swatch('neutral.moving'), 'Incoming slots'));
  page.show(problem, risk, stats, card('Slot map', map, legend), card('Nodes', members.element), movesCard);

  page.poll(REFRESH_MS, async () => {
    const requests = [loadNodes(), call('CLUSTER', 'SHARDS'), call('CLUSTER', 'INFO').then(parseInfo)];
    const [nodes, shards, cluster] = await Promise.all(requests);
    const running = (await loadMigrations(nodes)).filter((migration) => migration.running);
    const rows = clusterRows(nodes, shards, cluster);
    setMessage(problem, cluster.cluster_fail_reason && `The cluster is down: ${cluster.cluster_fail_reason}`);
    const warning = cluster.cluster_placement_warning;
    setMessage(risk, warning && `Single point of failure: ${warning}.`);
    refill(stats, clusterFigures(cluster, rows));
    refill(map, slotMap(nodes, running));
    members.update(rows);
    moves.update(running);
    movesCard.hidden = legend.hidden = running.length === 0;
  });
}

function clusterFigures(cluster, rows) {
  const online = rows.filter((node) => node.state === ONLINE).length;
  const serving = online === rows.length ? status('good', 'Healthy') : status('warn', 'Degraded');
  const state = cluster.cluster_state === 'ok' ? serving : status('bad', 'Down');
  return [
    stat('Cluster', state, `epoch ${cluster.cluster_current_epoch}`),
    stat('Nodes online', `${online} of ${rows.length}`, plural(cluster.cluster_size, 'shard')),
    stat('Slots served', count(cluster.cluster_slots_ok), `of ${count(SLOTS)}`),
    stat('Voters', count(cluster.cluster_raft_voters), `term ${count(cluster.cluster_raft_term)}`),
  ];
}

/** Returns one row per node. Each primary is followed by its replicas. */
function clusterRows(nodes, shards, cluster) {
  const details = new Map(shards.flatMap((shard) => toObject(shard).nodes.map(toObject)).map((one) => [one.id, one]));
  const offset = (id) => details.get(id)?.['replication-offset'];
  const vote = (id) => (cluster.cluster_raft_voter_ids?.includes(id) ? 'Voter' : 'Non-voter');
  const health = (id) => ({ online: ONLINE, loading: SYNCING })[details.get(id)?.health] ?? FAILED;
  const withReplicas = (primary) => [primary, ...nodes.filter((node) => node.primaryId === primary.id)];
  const primaries = nodes.filter((node) => node.primaryId === '-');
  return [...new Set([...primaries.flatMap(withReplicas), ...nodes])].map((node) => ({
    ...node,
    self: node.flags.includes('myself'),
    replica: node.flags.includes('slave'),
    state: node.flags.includes('fail?') ? ['warn', 'Unreachable'] : health(node.id),
    consensus: node.id === cluster.cluster_raft_leader ? 'Leader' : vote(node.id),
    offset: offset(node.id),
    // An offset of 0 has not been reported yet.
    lag: health(node.id) === ONLINE && offset(node.id) > 0 ? offset(node.primaryId) - offset(node.id) : undefined,
  }));
}

function openReplication(page) {
  const contact = { title: 'Last contact', kind: 'number minor', cell: (node) => duration(node.silence) };
  const members = table([NODE, ROLE, STATE, contact, OFFSET, LAG]);
  const stats = h('div.stats');
  const hint = empty('No replicas', "To add one, run REPLICAOF with this server's address on another server.");
  page.show(stats, card('Nodes', [members.element, hint]));
  page.poll(REFRESH_MS, async () => {
    const fields = await info('server', 'replication', 'stats');
    const rows = replicationRows(fields);
    refill(stats,
      stat('Role', fields.role === 'slave' ? 'Replica' : 'Primary', `port ${fields.tcp_port}`),
      stat('Replicas', count(fields.connected_slaves), 'connected to this server'),
      stat('Backlog', bytes(fields.repl_backlog_histlen), `of ${bytes(fields.repl_backlog_size)}`),
      stat('Full syncs', count(fields.sync_full), plural(fields.sync_partial_ok, 'partial sync')));
    members.update(rows);
    hint.hidden = rows.length > 1;
  });
}

function replicationRows(fields) {
  const replica = fields.role === 'slave';
  const linked = fields.master_link_status === 'up';
  const offset = fields.master_repl_offset;
  const primary = replica && {
    address: `${fields.master_host}:${fields.master_port}`,
    state: linked ? ONLINE : ['bad', 'Link down'],
    silence: linked ? fields.master_last_io_seconds_ago : null,
  };
  const state = fields.master_sync_in_progress === '1' ? SYNCING : ONLINE;
  const self = { address: `${location.hostname}:${fields.tcp_port}`, self: true, replica, state, offset };
  const replicas = infoRows(fields, /^slave(\d+)$/).map((row) => ({
    address: `${row.ip}:${row.port}`,
    replica: true,
    state: row.state === 'online' ? ONLINE : SYNCING,
    silence: row.lag,
    offset: row.offset,
    lag: offset - row.offset,
  }));
  return [primary, self, ...replicas].filter(Boolean);
}
