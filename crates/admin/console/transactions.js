// The view of transactions over several shards: counts, the keys that cause waits, and transactions in doubt.

import { may, session } from './api.js';
import { confirmAction, inform } from './dialog.js';
import { h, refill, setMessage } from './dom.js';
import { count, duration, micros, plural } from './format.js';
import { askAll, describeMissing, loadNodes, nodeName } from './nodes.js';
import { sum, toObject } from './replies.js';
import { numberColumn, table } from './table.js';
import { button, buttonColumn, card, empty, keyLink, stat, status, toast } from './widgets.js';

export const transactions = {
  id: 'transactions',
  title: 'Transactions',
  summary: 'Requests whose keys are on several shards.',
  icon: 'M2.5 5h11M10.5 2l3 3-3 3M13.5 11h-11M5.5 8l-3 3 3 3',
  needs: ['info', 'cluster|nodes', 'cluster|myshardid', 'cluster|transactions', 'cluster|waits'],
  isOffered: () => session.hasStandalonePort,
  open,
};

const MAX_SHOWN_KEYS = 5;
const millis = (ms) => micros(1000 * ms);
const keyName = (key) => (key === null ? 'All keys' : keyLink(key));
const NODE_COLUMNS = [
  { title: 'Node', cell: (row) => nodeName(row.node) },
  numberColumn('Writes', 'transactions_committed', count),
  numberColumn('Reads', 'transactions_read_only', count, 'minor'),
  numberColumn('Merged', 'transactions_merged', count, 'detail'),
  numberColumn('Retried', 'transactions_retried', count, 'minor'),
  numberColumn('Failed', 'transactions_failed', count, 'minor'),
  numberColumn('Waited', 'transactions_waited_ms', millis, 'minor'),
];
const WAIT_COLUMNS = [
  { title: 'Key', kind: 'grow', cell: (row) => keyName(row.key) },
  { title: 'Node', kind: 'minor', cell: (row) => h('code', row.node.name) },
  numberColumn('Waited', 'ms', millis),
];
const OPEN_COLUMNS = [
  { title: 'ID', kind: 'detail', cell: (row) => h('code', row.id) },
  { title: 'State', cell: (row) => (row.inDoubt ? status('bad', 'In doubt') : status('neutral', row.state)) },
  { title: 'Held keys', kind: 'wrap', cell: (row) => heldKeys(row.keys) },
  { title: 'Prepared on', kind: 'wrap minor', cell: (row) => h('code', nodeNames(row.prepared)) },
  { title: 'Coordinator', kind: 'minor', cell: (row) => h('code', row.coordinator) },
  { title: 'Age', kind: 'number minor', cell: (row) => duration(row.ageMs / 1000) },
];

const nodeNames = (nodes) => nodes.map((node) => node.name).join(', ');
const heldKeys = (keys) =>
  [keys.slice(0, MAX_SHOWN_KEYS).map((key) => [keyName(key), ' ']), keys.length > MAX_SHOWN_KEYS && '…'];

function open(page) {
  const [stats, missing] = [h('div.stats'), h('p.notice.warn', { hidden: true })];
  const doubt = h('p.notice.bad', { hidden: true });
  const verdicts = buttonColumn((row) => row.inDoubt && may('cluster|decide') && ['Commit', 'Abort'].map((verb) =>
    button(verb, () => decide(page, row, verb), { kind: 'danger', id: verb + row.id })));
  const opened = table([...OPEN_COLUMNS, verdicts], { whenEmpty: empty('No open transactions') });
  const hint = empty('No waits', 'No request has waited for a key that a transaction held.');
  const waits = table(WAIT_COLUMNS, { sortBy: 'Waited', limit: 20, whenEmpty: hint });
  const nodes = table(NODE_COLUMNS, { limit: 1000 });
  const advice = h('p.footnote', 'Keys with the same hash tag, such as {user:1}, share a shard and need no transaction.');
  page.show(doubt, missing, stats, card('Open transactions', opened.element),
    card('Keys that cause waits', [waits.element, advice]), card('By primary', nodes.element));

  page.poll(2000, async () => {
    const all = await askAll(await loadNodes(), ask);
    const answers = all.filter((answer) => !answer.error);
    const primaries = answers.filter(({ node }) => !node.replica);
    const rows = openTransactions(primaries);
    const inDoubt = rows.filter((row) => row.inDoubt).length;
    setMessage(doubt, inDoubt === 0 ? '' : `${plural(inDoubt, 'transaction')} in doubt: the coordinating shard does not `
      + 'answer. The keys stay held until it returns or a replica takes over. Decide only if that shard is lost for good.');
    setMessage(missing, describeMissing(all));
    refill(stats, figures(answers));
    opened.update(rows);
    waits.update(answers.flatMap(({ node, waited }) => waited.map(([key, ms]) => ({ key, ms, node }))));
    nodes.update(primaries);
  });
}

async function ask(target) {
  const cluster = (subcommand) => target.call('CLUSTER', subcommand);
  const [fields, shard, records, waited] =
    await Promise.all([target.info('cluster'), ...['MYSHARDID', 'TRANSACTIONS', 'WAITS'].map(cluster)]);
  return { ...fields, shard, records: records.map(toObject), waited };
}

/** Returns one row per transaction, with the records of all shards. Those in doubt come first, then the oldest. */
function openTransactions(primaries) {
  const records = primaries.flatMap(({ node, records: own }) => own.map((record) => ({ ...record, node })));
  const rows = [...Map.groupBy(records, (record) => record.id)].map(([id, parts]) => {
    const coordinator = primaries.find(({ shard }) => shard === parts[0].coordinator)?.node;
    const prepared = parts.filter(({ state }) => state === 'prepared').map(({ node }) => node);
    return {
      id,
      prepared,
      inDoubt: prepared.length > 0 && !coordinator,
      state: parts.every(({ state }) => state === 'prepared') ? 'Prepared' : 'Decided',
      coordinator: coordinator?.name ?? `shard ${parts[0].coordinator.slice(0, 8)}`,
      keys: parts.flatMap(({ keys }) => keys),
      ageMs: parts[0]['age-ms'],
    };
  });
  return rows.sort((a, b) => b.inDoubt - a.inDoubt || b.ageMs - a.ageMs);
}

function figures(answers) {
  const total = (name) => sum(answers, `transactions_${name}`);
  return [
    stat('Writes', count(total('committed')), `${count(total('merged'))} merged with another`),
    stat('Reads', count(total('read_only')), 'changed nothing'),
    stat('Retried', count(total('retried')), 'after a conflict or failover'),
    stat('Failed', count(total('failed')), 'without effect'),
    stat('Waited', millis(total('waited_ms')), 'for held keys'),
  ];
}

async function decide(page, { id, prepared }, verb) {
  const action = verb === 'Commit' ? 'applies' : 'discards';
  const effect = `This ${action} its writes on ${nodeNames(prepared)}, and cannot be undone. `
    + 'A shard that is not listed may have ended the transaction already. Look at its data, and give the same verdict. '
    + 'If all other shards of the transaction are listed, abort, unless you know that the client got a reply. '
    + 'Never start the lost nodes again, because they may have decided otherwise.';
  if (!(await confirmAction({ title: `${verb} this transaction?`, subject: id, effect, verb }))) return;
  const answers = await askAll(prepared, (target) => target.call('CLUSTER', 'DECIDE', id, verb.toUpperCase()));
  await page.refresh();
  const failures = answers.filter(({ error }) => error).map(({ node, error }) => `${node.name}: ${error}.`);
  if (failures.length === 0) return toast('Transaction decided.');
  const decided = answers.filter(({ error }) => !error).map(({ node }) => node);
  const warning = decided.length > 0
    ? ` The verdict is in effect on ${nodeNames(decided)}. Give the others the same one.` : '';
  return inform('Not decided on all shards', h('p', failures.join(' ') + warning));
}
