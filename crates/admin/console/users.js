// The ACL users, and the requests that were denied.

import { here, inCluster, may, session } from './api.js';
import { concat, display, splitWords, toHex } from './bytes.js';
import { askForm, confirmAction } from './dialog.js';
import { h, setMessage } from './dom.js';
import { count, dateTime } from './format.js';
import { askAll, describeMissing } from './nodes.js';
import { toObject } from './replies.js';
import { numberColumn, table } from './table.js';
import { button, buttonColumn, card, empty, status, tag, toast } from './widgets.js';

export const users = {
  id: 'users',
  title: 'Users',
  summary: 'Who may connect, and what they may do.',
  icon: 'M8 2a3 3 0 1 0 0 6 3 3 0 0 0 0-6zM2.5 14a5.5 4 0 0 1 11 0',
  needs: ['acl|list'],
  open,
};

const MAX_DENIALS = 50;
const RULES_HINT = 'Examples of rules: ~cache:* for keys, &news.* for channels, and +get, +@read or -@dangerous for commands.';
const USER_COLUMNS = [
  { title: 'User', kind: 'wrap user-name', cell: userName },
  { title: 'State', kind: 'minor', cell: state },
  { title: 'Rules', kind: 'wrap', cell: ruleList },
];
const DENIAL_COLUMNS = [
  { title: 'Time', kind: 'minor', cell: (row) => dateTime(row.timeMs / 1000), order: (row) => row.timeMs },
  { title: 'User', cell: (row) => h('code', display(row.username, 16)) },
  { title: 'Reason', kind: 'minor', cell: (row) => tag(row.reason) },
  { title: 'Object', kind: 'grow', cell: (row) => h('code', display(row.object)) },
  { title: 'Node', kind: 'detail', cell: (row) => h('code', row.node.name) },
  numberColumn('Count', 'count', count),
];

/** Keeps each rule on one line, because a break after the minus of `-@all` hides its meaning. */
function ruleList({ rules }) {
  return h('code', display(rules, 400).split(' ').map((rule) => [h('span.word', rule), ' ']));
}

function userName({ name }) {
  return [h('code', display(name, 60)), name === session.user && [' ', tag('you')]];
}

function state({ enabled, hashes, needsPassword }) {
  if (!enabled) return status('neutral', 'Disabled');
  if (!needsPassword) return status('warn', 'Any password');
  return hashes.length > 0 ? status('good', 'Enabled') : status('neutral', 'No password set');
}

function parseUser(line) {
  const [, name, ...words] = splitWords(line);
  const isHash = (word) => word.startsWith?.('#');
  const rules = words.filter((word) => !isHash(word) && word !== 'on' && word !== 'off');
  return {
    line: toHex(line),
    name,
    enabled: words.includes('on'),
    needsPassword: !words.includes('nopass'),
    hashes: words.filter(isHash),
    rules: concat(...rules.flatMap((word) => [' ', word]).slice(1)),
  };
}

const loadUsers = async () => (await here.call('ACL', 'LIST')).map(parseUser);
const loadUser = async (name) => (await loadUsers()).find((user) => toHex(user.name) === toHex(name));

function open(page) {
  const action = (label, work, user, kind) =>
    button(label, () => work(user).then(() => page.refresh()), { kind, id: label + toHex(user?.name ?? '') });
  const list = table([...USER_COLUMNS, buttonColumn((user) => [
    may('acl|setuser') && action('Edit', editCurrent, user),
    may('acl|deluser') && user.name !== 'default' && action('Delete', remove, user, 'danger'),
  ])], { limit: 1000 });
  const columns = DENIAL_COLUMNS.filter(({ title }) => title !== 'Node' || session.nodes.length > 0);
  const denials = table(columns, { sortBy: 'Time', limit: MAX_DENIALS, whenEmpty: empty('No request was denied') });
  const missing = h('p.footnote', { hidden: true });
  const scope = inCluster() ? 'Changes apply to all nodes, and survive restarts.'
    : 'Changes last until a restart. To keep them, run CONFIG REWRITE, or ACL SAVE if the server has an aclfile.';
  page.actions(may('acl|setuser') && action('New user', edit));
  page.show(card('Users', [list.element, h('p.footnote', scope)]),
    may('acl|log') && card('Denied requests', [denials.element, missing]));

  page.poll(5000, async () => {
    list.update(await loadUsers());
    if (!may('acl|log')) return;
    const nodes = session.nodes.length > 0 ? session.nodes : [{ name: 'This server', flags: [], target: here }];
    const answers = await askAll(nodes, async (target) => ({ log: await target.call('ACL', 'LOG', MAX_DENIALS) }));
    const rows = answers.flatMap(({ node, log = [] }) => log.map((entry) => ({ ...toObject(entry), node })));
    denials.update(rows.map((row) => ({ ...row, timeMs: row['timestamp-last-updated'] })));
    setMessage(missing, describeMissing(answers));
  });
}

/** Loads the user again, because a row is not redrawn if only the password has changed. */
async function editCurrent({ name }) {
  const user = await loadUser(name);
  if (!user) throw new Error('This user no longer exists.');
  return edit(user);
}

/** Replaces the rules of `user`, or creates a user if there is none. */
function edit(user) {
  const fields = [
    { label: 'State', options: [['on', 'Enabled'], ['off', 'Disabled']], value: user?.enabled === false ? 'off' : 'on' },
    { label: user ? 'New password, or empty for no change' : 'Password', type: 'password', optional: Boolean(user) },
    { label: 'Rules', value: user?.rules ?? '~* +@read -@dangerous', rows: 4, optional: true },
  ];
  async function submit(values) {
    const [name, enabled, password, rules] = user ? [user.name, ...values] : values;
    const current = await loadUser(name);
    if (current?.line !== user?.line) throw new Error(user ? 'Another client has changed this user.' : 'This user exists.');
    const [kept, added] = password ? [[], ['resetpass', `>${password}`]] : [user.hashes, []];
    await here.call('ACL', 'SETUSER', name, 'reset', 'resetchannels', ...kept, ...splitWords(rules), ...added, enabled);
    toast('User saved.');
  }
  if (!user) {
    fields.unshift({ label: 'Name' });
    return askForm({ title: 'New user', note: RULES_HINT, fields, verb: 'Create', submit });
  }
  const warning = user.name === session.user ? 'This is your own user, so you can lock yourself out.'
    : 'The change also applies to the open connections of this user.';
  const note = `${warning} ${RULES_HINT}`;
  return askForm({ title: 'Edit user', subject: display(user.name), note, fields, destructive: true, submit });
}

async function remove({ name }) {
  const own = name === session.user ? ', and your session ends' : '';
  const effect = `Its connections close immediately${own}. This cannot be undone.`;
  if (!(await confirmAction({ title: 'Delete this user?', subject: display(name), effect, verb: 'Delete' }))) return;
  await here.call('ACL', 'DELUSER', name);
  toast('User deleted.');
}
