// The command line view. Each input runs on a new connection.

import { here, session, Target } from './api.js';
import { display, joinLine, splitLine } from './bytes.js';
import { CommandField } from './completion.js';
import { confirmAction } from './dialog.js';
import { fill, h } from './dom.js';
import { nodeLabel } from './nodes.js';
import { explain, isError, printReply } from './replies.js';
import { redact, REDACTED, secretsOf } from './secrets.js';
import { button, empty, select } from './widgets.js';

export const terminal = {
  id: 'terminal',
  title: 'Command line',
  summary: 'Run commands with the permissions of your user.',
  icon: 'M2.5 4l4 4-4 4M8.5 12.5h5',
  needs: [],
  open,
};

const MAX_ENTRIES = 100;
// These patterns match the first two words of a command.
const REPORT = /^(info|lolwut|client (list|info)|cluster (nodes|info)|(memory|latency) doctor)\b/;
const CONNECTION_STATE = /^(watch|asking|client (setname|tracking))\b/;
const RISKS = [
  [/^(flushall|flushdb|trimslots|cluster flushslot)\b/, 'It deletes keys in bulk. This cannot be undone.'],
  [/^(swapdb|replicaof|slaveof|cluster replicate)\b/, "It can replace this server's data or change its role."],
  [/^(shutdown|debug|client (kill|pause))\b/, 'It can interrupt the service for other clients.'],
  [/^(failover|cluster (reset|forget|failover|flushslots|delslots|setslot))/, 'It changes which nodes serve the data.'],
  [/^cluster (drain|replace|rebalance|shape)\b/, 'Without DRYRUN, it can move data and remove nodes.'],
  [/^(acl (deluser|load)|function (flush|delete)|script flush)\b/, 'It can remove users or code that clients need.'],
  [/^ft\._?drop/, 'It deletes an index, and can delete its keys.'],
  [/^cluster decide\b/, 'A wrong verdict leaves a transaction half applied.'],
];

// The target and the output are kept while other views are open.
let chosen = 'cluster';
const output = h('div.output', { role: 'log', tabindex: 0, 'aria-label': 'Output' });
const head = (command) => command.slice(0, 2).map((word) => display(word).toLowerCase()).join(' ');
const promptText = () => `${place().prompt}db${session.db}>`;
const scrollToEnd = () => output.scrollTo(0, output.scrollHeight);

/** Returns the places on which the user can run commands. */
function places() {
  const own = { id: 'node', label: 'This node', prompt: session.hasStandalonePort ? 'node ' : '', target: here };
  const cluster = { id: 'cluster', label: 'Whole cluster', prompt: 'cluster ', target: new Target({ wholeCluster: true }) };
  const others = session.nodes.filter((node) => !node.self);
  return [
    ...(session.hasStandalonePort ? [cluster, own] : [own]),
    ...others.map((node) => ({ id: node.id, label: nodeLabel(node), prompt: `${node.name} `, target: node.target })),
  ];
}

/** Returns the chosen place. If that node has left the cluster, commands fail instead of running elsewhere. */
const place = () => places().find(({ id }) => id === chosen) ?? { prompt: '? ', target: new Target({ node: chosen }) };

function clear() {
  fill(output, empty('Try PING or INFO', 'Each input uses a new connection. Enter a transaction as one input.'));
}

function open(page) {
  const options = places().map(({ id, label }) => [id, label]);
  if (!options.some(([id]) => id === chosen)) chosen = options[0][0];
  const prompt = h('code', promptText());
  let queue = Promise.resolve();
  const field = new CommandField((text) => {
    queue = queue.then(() => submit(text)).then(() => fill(prompt, promptText()));
  });
  const onkeydown = (event) => {
    if (!event.ctrlKey || event.key !== 'l') return;
    event.preventDefault();
    clear();
  };
  if (!output.hasChildNodes()) clear();
  const choose = (id) => {
    chosen = id;
    fill(prompt, promptText());
  };
  page.actions(options.length > 1 && select('Run on', options, chosen, choose), button('Clear output', clear));
  const line = h('div.prompt', field.list, prompt, field.input);
  page.show(h('div.card.terminal', { onkeydown }, output, line, field.hint));
  scrollToEnd();
  field.input.focus();
  page.attempt(() => field.loadDocs());
}

async function submit(text) {
  const result = h('div.result', h('p.muted', 'Running…'));
  output.querySelector('.empty')?.remove();
  output.append(h('div.entry', h('div.echo', h('code', promptText()), h('pre', redact(text))), result));
  if (output.children.length > MAX_ENTRIES) output.firstChild.remove();
  scrollToEnd();
  try {
    fill(result, await run(text));
  } catch (error) {
    fill(result, h('pre.error', error.message, error.status === 0 && ' The command may have run.'));
  }
  scrollToEnd();
}

async function run(text) {
  const commands = text.split('\n').map(splitLine).filter((words) => words.length > 0);
  const heads = commands.map(head);
  rejectLostState(heads);
  const secrets = commands.flatMap(secretsOf);
  if (secrets.some((word) => word.includes(REDACTED))) {
    throw new Error(`Not sent. The history keeps no passwords, so replace ${REDACTED} first.`);
  }
  // An error can quote an argument.
  const hideSecrets = (error) => secrets.reduce((rest, word) => rest.replaceAll(`'${word}'`, `'${REDACTED}'`), error);
  const { target } = place();
  const { wholeCluster } = target;
  if (!(await confirmRisks(commands, wholeCluster))) return h('p.muted', 'Cancelled.');
  const replies = await target.pipeline(commands);
  const selected = commands.findLast((_, index) => /^select /.test(heads[index]) && replies[index]?.status === 'OK');
  if (selected) session.db = Number(selected[1]);
  return replies.map((reply, index) => [
    isError(reply) ? h('pre.error', hideSecrets(printReply(reply))) : h('pre', printReply(reply, REPORT.test(heads[index]))),
    isError(reply) && h('p.muted', advise(reply.error, wholeCluster)),
  ]);
}

function advise(error, wholeCluster) {
  const needsNode = wholeCluster && error.includes('cluster support disabled');
  if (needsNode) return 'Choose “This node” above to run this command.';
  return error.startsWith('MOVED') && session.nodes.length > 1 ? `${explain(error)} Choose it above.` : explain(error);
}

/** Rejects input that would reply OK and then have no effect, because its connection closes. */
function rejectLostState(heads) {
  if (heads.lastIndexOf('multi') > Math.max(heads.lastIndexOf('exec'), heads.lastIndexOf('discard'))) {
    throw new Error('Not sent. Enter MULTI, the commands and EXEC as one input. Shift+Enter adds a line.');
  }
  if (CONNECTION_STATE.test(heads.at(-1))) {
    throw new Error('Not sent. This command only affects later lines of the same input. Shift+Enter adds a line.');
  }
}

async function confirmRisks(commands, wholeCluster) {
  for (const command of commands) {
    const effect = RISKS.find(([pattern]) => pattern.test(head(command)))?.[1];
    const title = wholeCluster ? 'Run this command on the whole cluster?' : 'Run this command?';
    const question = { title, subject: redact(joinLine(command)), effect, verb: 'Run' };
    if (effect && !(await confirmAction(question))) return false;
  }
  return true;
}
