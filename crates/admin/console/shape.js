// The shape of a cluster, and the actions that change it. They show the cluster's plan before anything moves.

import { here, may, Target } from './api.js';
import { askForm, confirmAction, inform } from './dialog.js';
import { h } from './dom.js';
import { plural } from './format.js';
import { noteNames } from './nodes.js';
import { button, card, facts, status, toast } from './widgets.js';

const MAX_ATTEMPTS = 20;
const RETRY_MS = 500;
const STATES = {
  off: ['neutral', 'Not managed'],
  steady: ['good', 'Steady'],
  working: ['warn', 'Working'],
  blocked: ['bad', 'Blocked'],
  paused: ['warn', 'Paused'],
};

/** Runs a CLUSTER subcommand that replies with JSON. The cluster replies TRYAGAIN while it measures its shards. */
async function ask(...words) {
  for (let attempt = 1; ; attempt += 1) {
    try {
      return JSON.parse(await here.call('CLUSTER', ...words));
    } catch (error) {
      if (!error.message.startsWith('TRYAGAIN') || attempt === MAX_ATTEMPTS) throw error;
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
  }
}

/** Returns the reply to CLUSTER STATUS, or nothing if the user may not run it. */
export const loadReport = () => (may('cluster|status') ? ask('STATUS').then(noteNames) : undefined);

/** Shows the shape, the work in progress, and the actions on the whole cluster. */
export function shapeCard(report, page) {
  const { shape, paused, running, nodes } = report;
  const action = actionsOf(page);
  const controls = h('div.actions',
    action('meet', 'Add node', addNode),
    action('shape', 'Change shape', changeShape),
    action('rebalance', 'Rebalance', () => change('Even out the shards?', 'Rebalance', ['REBALANCE'])),
    nodes.some((node) => node.draining)
      && action('drain', 'Cancel drains', () => change('Cancel all drains?', 'Cancel drains', ['DRAIN', 'CANCEL'])),
    paused && action('shape', 'Resume', () => change('Resume changes?', 'Resume', ['SHAPE', 'RESUME'])),
    !paused && report.state !== 'off' && action('shape', 'Pause', pause));
  const versions = new Set(nodes.map((node) => node.version).filter(Boolean));
  const work = planDetails(report);
  return card('Shape', [
    facts([
      ['State', status(...STATES[report.state])],
      ['Goal', shape ? describeShape(shape) : 'None. The cluster does not heal itself.'],
      report.serving && report.risks.length === 0 && ['Risks', 'No single failure would stop a shard or the cluster.'],
      ['Versions', `${[...versions].join(', ')} at feature level ${report.feature_level}`],
      ...running.map((text) => ['In progress', text]),
    ]),
    work.length > 0 && h('div.subheader.stack', work),
  ], controls);
}

/** Returns the buttons for one node. */
export function nodeButtons({ id, name }, report, page) {
  const node = report?.nodes.find((one) => one.id === id);
  if (!node || node.draining) return [];
  const action = actionsOf(page, id);
  const note = 'It hands over its data and its vote, and leaves the cluster.';
  return [
    node.role === 'replica' && node.up && node.in_sync && action('failover', 'Promote', () => promote(id, name)),
    node.shard && spares(report).length > 0 && action('replace', 'Replace', () => replace(id, name)),
    action('drain', 'Drain', () => change('Drain this node?', 'Drain', ['DRAIN', id], { subject: name, note }), 'danger'),
  ];
}

/** A button outlives the report that it was made from, so its work must load a new one. */
const actionsOf = (page, id = '') => (command, label, work, kind) =>
  may(`cluster|${command}`) && button(label, () => work().then(() => void page.refresh()), { kind, id: label + id });

const spares = (report) => report.nodes.filter((node) => node.role === 'spare' && node.up && !node.draining);

const describeShape = (shape) =>
  `${shape.max_shards ? '' : 'At least '}${plural(shape.min_shards, 'shard')} with ${plural(shape.replicas, 'replica')} each`;

function planDetails({ steps, blocked, warnings = [] }) {
  const list = steps.length > 0 && h('ol.steps', steps.map((step) => h('li', step.description)));
  const alerts = warnings.map((text) => h('p.notice.bad', `${text}.`));
  return [...alerts, list, blocked && h('p.notice.warn', `Still open: ${blocked}.`)].filter(Boolean);
}

/** Shows the plan of a subcommand, and runs it if the user accepts. */
async function change(title, verb, words, { subject, note = '' } = {}) {
  const plan = await ask(...words, 'DRYRUN').catch((error) => ({ refusal: error.message.replace(/^ERR /, '') }));
  if (plan.refusal) {
    await inform('This is not possible', h('p.notice.bad', plan.refusal));
    return;
  }
  const effect = `${note} ${plan.steps.length > 0 ? 'The cluster plans these steps:' : 'Nothing moves now.'}`;
  if (await confirmAction({ title, subject, effect, details: planDetails(plan), verb })) await ask(...words);
}

/** Shows a form that precedes a plan. Returns its values, or nothing if the user cancels. */
async function askValues(form) {
  let values;
  await askForm({ ...form, verb: 'Show plan', submit: (entered) => (values = entered) });
  return values;
}

async function changeShape() {
  const { shape, shards } = await loadReport();
  const mode = shape && !shape.max_shards ? 'auto' : 'exact';
  const modes = [['exact', 'Keep them as spares'], ['auto', 'Form more shards'], ['off', 'Keep no shape at all']];
  const values = await askValues({
    title: 'Change the shape',
    note: 'The cluster then replaces lost nodes and moves slots automatically.',
    fields: [
      { label: 'Shards', type: 'number', value: shape?.min_shards ?? shards.length },
      { label: 'Replicas per shard', type: 'number', value: shape?.replicas ?? shards[0]?.replicas.length },
      { label: 'With further nodes', options: modes, value: mode },
    ],
  });
  if (!values) return;
  const [count, replicas, chosen] = values;
  const words = ['SHARDS', ...(chosen === 'auto' ? ['auto', 'MIN-SHARDS'] : []), count, 'REPLICAS', replicas];
  await change('Apply this shape?', 'Apply', ['SHAPE', ...(chosen === 'off' ? ['OFF'] : words)]);
}

function addNode() {
  return askForm({
    title: 'Add a node',
    note: 'The node must be running and empty. If the shape needs it, data starts to move. Pause first to see that plan.',
    fields: [
      { label: 'IP address', type: 'text' },
      { label: 'Port', type: 'number', value: 6379 },
      { label: 'Bus port', type: 'number', placeholder: 'The port plus 10000', optional: true },
    ],
    verb: 'Add',
    submit: (values) => here.call('CLUSTER', 'MEET', ...values.filter(Boolean)),
  });
}

async function replace(id, subject) {
  const options = spares(await loadReport()).map((node) => [node.id, [node.name, node.zone].filter(Boolean).join(' · ')]);
  const values = await askValues({ title: 'Replace a node', subject, fields: [{ label: 'Spare', options }] });
  if (values) await change('Replace this node?', 'Replace', ['REPLACE', id, ...values], { subject });
}

async function promote(id, subject) {
  const effect = 'Its primary becomes a replica. Writes pause briefly, and none is lost.';
  if (!(await confirmAction({ title: 'Make this node the primary?', subject, effect, verb: 'Promote' }))) return;
  await new Target({ node: id }).call('CLUSTER', 'FAILOVER');
  toast(`${subject} is now the primary.`);
}

async function pause() {
  const effect = 'The cluster stops healing, draining and rebalancing. Failovers continue.';
  if (await confirmAction({ title: 'Pause changes?', effect, verb: 'Pause' })) await ask('SHAPE', 'PAUSE');
}
