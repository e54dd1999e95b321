// Slot migrations and the slot map.

import { may } from './api.js';
import { h } from './dom.js';
import { count } from './format.js';
import { listNodes, parseRanges, SLOTS } from './nodes.js';
import { toObject } from './replies.js';

const slotCount = (ranges) => ranges.reduce((total, [first, last]) => total + last - first + 1, 0);
export const printRanges = (ranges) => ranges.map(([a, b]) => (a === b ? a : `${a}–${b}`)).join(', ');

/** Returns the atomic and key-by-key migrations that involve the node of `target`. */
export async function loadMigrations(target) {
  const nodes = await listNodes(target);
  const name = (id) => nodes.find((node) => node.id === id)?.name ?? id.slice(0, 8);
  const replies = may('cluster|getslotmigrations') ? await target.call('CLUSTER', 'GETSLOTMIGRATIONS') : [];
  const atomic = replies.map(toObject).map((row) => ({
    ...row,
    ranges: parseRanges(row.slot_ranges.split(/[ ,]/)),
    source: name(row.source_node),
    target: name(row.target_node),
    running: !['success', 'failed', 'cancelled'].includes(row.state),
  }));
  const keyByKey = nodes.flatMap((node) => node.marks.map(([, slot, direction, peer]) => ({
    ranges: parseRanges([slot]),
    source: direction === '>' ? node.name : name(peer),
    target: direction === '>' ? name(peer) : node.name,
    running: true,
  })));
  return [...keyByKey, ...atomic];
}

function blocks(ranges, color, label) {
  const length = (slots) => `${(100 * slots) / SLOTS}%`;
  return ranges.map((range) => h(`span.${color}`, {
    style: { left: length(range[0]), width: length(slotCount([range])) },
    title: `${printRanges([range])}: ${label}`,
  }));
}

function unassignedRanges(nodes) {
  const assigned = [[-1, -1], ...nodes.flatMap((node) => node.ranges), [SLOTS, SLOTS]].sort(([a], [b]) => a - b);
  return assigned.slice(1).map(([first], index) => [assigned[index][1] + 1, first - 1]).filter(([a, b]) => a <= b);
}

/** Draws one row of slots per primary. The slots of a running migration are hatched in the target's row. */
export function slotMap(nodes, migrations) {
  const incoming = (name) => migrations.filter((move) => move.target === name).flatMap((move) => move.ranges);
  const row = ({ name, ranges, color }) => [
    h('code.clip', name),
    h('div.slot-row', blocks(ranges, color, name), blocks(incoming(name), `${color}.moving`, 'moving here')),
    h('span.number', count(slotCount(ranges))),
  ];
  const unassigned = { name: 'Unassigned', ranges: unassignedRanges(nodes), color: 'bad' };
  return h('div.slot-map', { role: 'img', 'aria-label': 'Slot owners. The node table lists the same ranges.' },
    nodes.filter((node) => node.color).map(row),
    unassigned.ranges.length > 0 && row(unassigned),
    h('div.slot-axis', [0, SLOTS / 2, SLOTS - 1].map((slot) => h('span', slot))));
}
