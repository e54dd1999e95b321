// Cluster state: nodes, their slots, migrations, and the slot map.

import { call, may } from './api.js';
import { h } from './dom.js';
import { count } from './format.js';
import { lines, toObject } from './replies.js';
import { swatch } from './widgets.js';

export const SLOTS = 16384;
const SLOTS_PER_ROW = 4096;
const COLORS = 8;

const parseRanges = (words) => words.filter((word) => /^\d/.test(word)).map(parseRange);
export const slotCount = (ranges) => ranges.reduce((total, [first, last]) => total + last - first + 1, 0);
export const printRanges = (ranges) => ranges.map(([a, b]) => (a === b ? a : `${a}–${b}`)).join(', ');

function parseRange(word) {
  const [first, last = first] = word.split('-').map(Number);
  return [first, last];
}

function parseNode(line) {
  const [id, endpoint, flags, primaryId, , , , , ...slots] = line.split(' ');
  const address = endpoint.split('@')[0];
  const marks = slots.map((word) => /^\[(\d+)-([<>])-(\w+)\]$/.exec(word)).filter(Boolean);
  return { id, address, flags: flags.split(','), primaryId, ranges: parseRanges(slots), marks };
}

/** Returns the nodes, ordered by address. Each primary has a color. */
export async function loadNodes() {
  const nodes = lines(await call('CLUSTER', 'NODES')).map(parseNode);
  nodes.sort((a, b) => a.address.localeCompare(b.address, 'en', { numeric: true }));
  nodes.filter((node) => node.primaryId === '-').forEach((node, index) => (node.color = `color-${index % COLORS}`));
  return nodes;
}

/** Returns the atomic and key-by-key migrations that involve this node. */
export async function loadMigrations(nodes) {
  const address = (id) => nodes.find((node) => node.id === id)?.address ?? id.slice(0, 8);
  const replies = may('cluster|getslotmigrations') ? await call('CLUSTER', 'GETSLOTMIGRATIONS') : [];
  const atomic = replies.map(toObject).map((row) => ({
    ...row,
    ranges: parseRanges(row.slot_ranges.split(/[ ,]/)),
    source: address(row.source_node),
    target: address(row.target_node),
    running: !['success', 'failed', 'cancelled'].includes(row.state),
  }));
  const keyByKey = nodes.flatMap((node) => node.marks.map(([, slot, direction, peer]) => ({
    ranges: [parseRange(slot)],
    source: direction === '>' ? node.address : address(peer),
    target: direction === '>' ? address(peer) : node.address,
    running: true,
  })));
  return [...keyByKey, ...atomic];
}

/** Draws the part of a slot range that lies in the row beginning at slot `start`. */
function block(start, range, color, label) {
  const first = Math.max(range[0], start);
  const end = Math.min(range[1] + 1, start + SLOTS_PER_ROW);
  const length = (slots) => `${(100 * slots) / SLOTS_PER_ROW}%`;
  const style = { left: length(first - start), width: length(end - first) };
  return first < end && h(`span.${color}`, { style, title: `${printRanges([range])}: ${label}` });
}

export function slotMap(nodes, migrations) {
  const owners = nodes.filter((node) => node.ranges.length > 0);
  const moving = migrations.filter((migration) => migration.running);
  const total = (items) => slotCount(items.flatMap((item) => item.ranges));
  const row = (start) => [
    h('span', start),
    h('div.slot-row',
      owners.map((node) => node.ranges.map((range) => block(start, range, node.color, node.address))),
      moving.map((move) => move.ranges.map((range) => block(start, range, 'moving', `moving to ${move.target}`)))),
  ];
  const entry = (color, label, slots) => slots > 0 && h('span', swatch(color), label, h('b', count(slots)));
  return [
    h('div.slot-map', { role: 'img', 'aria-label': 'Slot owners. The node table lists the same ranges.' },
      Array.from({ length: SLOTS / SLOTS_PER_ROW }, (_, index) => row(index * SLOTS_PER_ROW))),
    h('div.legend',
      owners.map((node) => entry(node.color, node.address, slotCount(node.ranges))),
      entry('moving', 'Migrating', total(moving)),
      entry('unassigned', 'Unassigned', SLOTS - total(owners))),
  ];
}
