// The topology view: primaries, replicas and replication lag, and the slots and the shape of a cluster.

import { here, inCluster, may } from './api.js';
import { h, refill } from './dom.js';
import { bytes, count, duration, plural } from './format.js';
import { askAll, byShard, loadNodes, nodeName, SLOTS } from './nodes.js';
import { infoRows, parseInfo, toObject } from './replies.js';
import { loadReport, nodeButtons, shapeCard } from './shape.js';
import { loadMigrations, printRanges, slotMap } from './slots.js';
import { table } from './table.js';
import { migrationTable } from './tasks.js';
import { buttonColumn, card, empty, stat, status, swatch } from './widgets.js';

export const topology = {
  id: 'topology',
  title: 'Topology',
  summary: 'Nodes and replication.',
  icon: 'M6 2h4v3.5H6zM1.5 10.5h4V14h-4zM10.5 10.5h4V14h-4zM8 5.5V8M3.5 10.5V8h9v2.5',
  needs: ['info'],
  open(page) {
    if (inCluster() && may('cluster|nodes', 'cluster|shards', 'cluster|info')) openCluster(page);
    else openReplication(page);
  },
};

const REFRESH_MS = 2000;
const ONLINE = ['good', 'Online'];
const IN_SYNC = ['good', 'In sync'];
const SYNCING = ['warn', 'Syncing'];
const DRAINING = ['good', 'Draining'];
const FAILED = ['bad', 'Failed'];
const ROLES = { spare: 'Spare', witness: 'Witness' };
const NODE = { title: 'Node', cell: nodeName };
const ROLE = { title: 'Role', kind: 'minor', cell: (node) => ROLES[node.role] ?? (node.replica ? 'Replica' : 'Primary') };
const STATE = { title: 'State', cell: (node) => status(...node.state) };
const OFFSET = { title: 'Offset', kind: 'number detail', cell: (node) => count(node.offset) };
const LAG = { title: 'Lag', kind: 'number', cell: (node) => node.replica && bytes(Math.max(0, node.lag)) };

function openCluster(page) {
  const [stats, map] = [h('div.stats'), h('div.padded.stack')];
  const risk = h('div.notice.warn', { hidden: true });
  const shape = h('div', { hidden: !may('cluster|status') });
  const members = table([
    NODE,
    ROLE,
    STATE,
    { title: 'Slots', kind: 'grow minor', cell: (node) => printRanges(node.ranges) },
    { title: 'Zone', kind: 'detail', cell: (node) => node.zone },
    { title: 'ID', kind: 'detail', cell: (node) => h('code.muted', { title: node.id }, node.id.slice(0, 8)) },
    { title: 'Consensus', kind: 'detail', cell: (node) => node.consensus },
    { ...LAG, kind: 'number minor' },
    buttonColumn((node) => node.buttons),
  ], { limit: 1000 });
  const moves = migrationTable();
  const movesCard = card('Running migrations', moves.element);
  const legend = h('div.legend', h('span', swatch('neutral.moving'), 'Incoming slots'));
  page.show(stats, risk, shape, card('Slot map', map, legend), card('Nodes', members.element), movesCard);

  page.poll(REFRESH_MS, async () => {
    const requests = [loadNodes(), here.call('CLUSTER', 'SHARDS'), here.call('CLUSTER', 'INFO').then(parseInfo)];
    const [nodes, shards, cluster, report] = await Promise.all([...requests, loadReport()]);
    const primaries = await askAll(nodes.filter((node) => !node.replica), async (target) =>
      ({ fields: await target.info('replication'), migrations: await loadMigrations(target) }));
    const running = runningMigrations(primaries);
    const rows = clusterRows(nodes, shards, cluster, primaries).map((node) => {
      const { role, draining, up } = report?.nodes.find(({ id }) => id === node.id) ?? {};
      return { ...node, role, state: draining && up ? DRAINING : node.state, buttons: nodeButtons(node, report, page) };
    });
    const warning = cluster.cluster_placement_warning;
    const risks = report?.risks ?? (warning ? [warning] : []);
    refill(risk, h('h2', 'Single points of failure'), h('ul', risks.map((text) => h('li', `${text}.`))));
    // During an outage, a list of what could fail would only distract.
    risk.hidden = risks.length === 0 || cluster.cluster_state !== 'ok' || cluster.cluster_slots_ok < SLOTS;
    refill(stats, clusterFigures(cluster, rows));
    refill(shape, report && shapeCard(report, page));
    refill(map, slotMap(nodes, running));
    members.update(rows);
    moves.update(running);
    movesCard.hidden = legend.hidden = running.length === 0;
  });
}

function clusterFigures(cluster, rows) {
  const online = rows.filter((node) => node.state[0] === 'good').length;
  return [
    stat('Nodes online', `${online} of ${rows.length}`, plural(cluster.cluster_size, 'shard')),
    stat('Slots served', count(cluster.cluster_slots_ok), `of ${count(SLOTS)}`),
    stat('Voters', count(cluster.cluster_raft_voters), `term ${count(cluster.cluster_raft_term)}, epoch ${cluster.cluster_current_epoch}`),
  ];
}

/** Returns each running migration once. If both ends report it, the source's report is used, because it has the stage. */
function runningMigrations(primaries) {
  const all = primaries.flatMap(({ migrations }) => migrations ?? []).filter((move) => move.running);
  all.sort((a, b) => (a.operation === 'EXPORT') - (b.operation === 'EXPORT'));
  return [...new Map(all.map((move) => [`${move.source} ${move.target} ${move.ranges}`, move])).values()];
}

function clusterRows(nodes, shards, cluster, primaries) {
  const details = new Map(shards.flatMap((shard) => toObject(shard).nodes.map(toObject)).map((one) => [one.id, one]));
  const vote = (id) => (cluster.cluster_raft_voter_ids?.includes(id) ? 'Voter' : 'Non-voter');
  function state(node) {
    const health = { online: ONLINE, loading: SYNCING }[details.get(node.id)?.health] ?? FAILED;
    if (node.flags.includes('fail?')) return ['warn', 'Unreachable'];
    if (health !== ONLINE || !node.replica) return health;
    return cluster.cluster_in_sync_ids.includes(node.id) ? IN_SYNC : ['warn', 'Not in sync'];
  }
  return byShard(nodes).map((node) => ({
    ...node,
    state: state(node),
    zone: details.get(node.id)?.['availability-zone'],
    consensus: node.id === cluster.cluster_raft_leader ? 'Leader' : vote(node.id),
    lag: lag(node, primaries.find((primary) => primary.node.id === node.primaryId)?.fields),
  }));
}

/** Returns the bytes that a replica has not acknowledged. Both offsets are from one reply of its primary. */
function lag(node, fields = {}) {
  const link = infoRows(fields, /^slave(\d+)$/).find((row) => row.node_id === node.id);
  return link?.state === 'online' ? fields.master_repl_offset - link.offset : undefined;
}

function openReplication(page) {
  const contact = { title: 'Last contact', kind: 'number minor', cell: (node) => duration(node.silence) };
  const members = table([NODE, ROLE, STATE, contact, OFFSET, LAG]);
  const stats = h('div.stats');
  const hint = empty('No replicas', "To add one, run REPLICAOF with this server's address on another server.");
  page.show(stats, card('Nodes', [members.element, hint]));
  page.poll(REFRESH_MS, async () => {
    const fields = await here.info('server', 'replication', 'stats');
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
