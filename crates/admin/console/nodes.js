// The nodes of a cluster, and how to ask them.

import { here, may, session, Target } from './api.js';
import { h } from './dom.js';
import { lines } from './replies.js';
import { select, swatch, tag } from './widgets.js';

export const SLOTS = 16384;
const COLORS = 8;
// The choice is kept while other views are open.
let chosenId;
// CLUSTER NODES has no names, so they come from CLUSTER STATUS.
const names = new Map();
// That command waits for a node that hangs, but a view must not.
const NAMES_TIMEOUT_MS = 2000;

/** Remembers the names in a reply to CLUSTER STATUS, and returns it. */
export function noteNames(report) {
  report.nodes.forEach((node) => names.set(node.id, node.name));
  return report;
}

async function nameNodes(nodes) {
  if (nodes.some((node) => !names.has(node.id)) && may('cluster|status')) {
    const loaded = here.call('CLUSTER', 'STATUS').then(JSON.parse).then(noteNames).catch(() => {});
    await Promise.race([loaded, new Promise((resolve) => setTimeout(resolve, NAMES_TIMEOUT_MS))]);
  }
  return nodes.map((node) => ({ ...node, name: names.get(node.id) ?? node.address }));
}

export const parseRanges = (words) => words.filter((word) => /^\d/.test(word)).map(parseRange);

function parseRange(word) {
  const [first, last = first] = word.split('-').map(Number);
  return [first, last];
}

function parseNode(line) {
  const [id, endpoint, flagList, primaryId, , , , , ...slots] = line.split(' ');
  const flags = flagList.split(',');
  return {
    id,
    address: endpoint.split('@')[0],
    flags,
    self: flags.includes('myself'),
    replica: flags.includes('slave'),
    primaryId,
    ranges: parseRanges(slots),
    marks: slots.map((word) => /^\[(\d+)-([<>])-(\w+)\]$/.exec(word)).filter(Boolean),
    target: new Target({ node: id }),
  };
}

/** Returns the members as the node of `target` sees them. */
export async function listNodes(target) {
  const nodes = lines(await target.call('CLUSTER', 'NODES')).map(parseNode);
  return nameNodes(nodes.filter((node) => !node.flags.includes('handshake')));
}

/** Updates and returns `session.nodes`, which is ordered by name. Each primary has a color. */
export async function loadNodes() {
  const nodes = await listNodes(here);
  nodes.sort((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }));
  nodes.filter((node) => !node.replica).forEach((node, index) => (node.color = `color-${index % COLORS}`));
  session.nodes = nodes;
  return nodes;
}

/** Returns the text that names the node with this id. */
export const nameOf = (id) => session.nodes.find((node) => node.id === id)?.name ?? id.slice(0, 8);

/** Orders nodes so that each primary is followed by its replicas. */
export function byShard(nodes) {
  const withReplicas = (primary) => [primary, ...nodes.filter((node) => node.primaryId === primary.id)];
  return [...new Set([...nodes.filter((node) => !node.replica).flatMap(withReplicas), ...nodes])];
}

/**
 * Calls `ask(target, node)` for all nodes at once. Returns `{node, ...answer}` or `{node, error}` for each. A node that the
 * cluster has marked as failed is not asked, because waiting for it would delay the view.
 */
export function askAll(nodes, ask) {
  return Promise.all(nodes.map(async (node) => {
    if (node.flags.includes('fail') && !node.self) return { node, error: 'It has failed.' };
    try {
      return { node, ...(await ask(node.target, node)) };
    } catch (error) {
      if (error.status === 0 || error.status === 401) throw error;
      return { node, error: error.message };
    }
  }));
}

/** Names the nodes that did not answer `askAll`. Returns an empty string if all did. */
export const describeMissing = (answers) =>
  answers.filter(({ error }) => error).map(({ node, error }) => `${node.name} is left out. ${error}`).join(' ');

/** Returns the node with this id, or else the last chosen one, or else this node. Returns nothing without other nodes. */
export function chosenNode(id) {
  chosenId = id ?? chosenId;
  if (session.nodes.length < 2) return undefined;
  return session.nodes.find((node) => node.id === chosenId) ?? session.nodes.find((node) => node.self);
}

export function nodeLabel({ name, flags, replica }) {
  const role = replica ? 'replica' : 'primary';
  return `${name} · ${flags.includes('fail') ? 'failed' : role}`;
}

/** Creates the list that opens a view for another node. */
export function nodePicker(chosen, viewId) {
  const options = byShard(session.nodes).map((node) => [node.id, nodeLabel(node)]);
  return select('Node', options, chosen.id, (id) => (location.hash = `${viewId}?node=${id}`));
}

/** Shows a node's name in a table. A node of a cluster links to its overview. */
export function nodeName(node) {
  const mark = node.replica ? h('span.branch') : swatch(node.color ?? 'color-0');
  const name = h('code', { title: node.address }, node.name ?? node.address);
  const link = node.id && h('a', { href: `#overview?node=${node.id}`, 'data-focus': node.id }, name);
  return h('span.node-name', mark, link ?? name, node.self && tag('this node'));
}
