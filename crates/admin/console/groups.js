// The consumer groups of a stream, with their consumers and pending entries.

import { may } from './api.js';
import { display } from './bytes.js';
import { fill, h } from './dom.js';
import { operationButtons, replyTable } from './editing.js';
import { count, duration } from './format.js';
import { plain, toObject } from './replies.js';
import { button, buttonColumn } from './widgets.js';

const MAX_PENDING = 100;
const position = (value) => ({ label: 'Last delivered ID: 0 delivers all entries, $ only new ones', value, type: 'text' });
const CREATE = { label: 'New group', command: 'xgroup|create', fields: [{ label: 'Name' }, position('$')] };
const GROUP_OPERATIONS = [
  {
    label: 'Move',
    command: 'xgroup|setid',
    fields: (row) => [position(row[4])],
    words: ([id], [name]) => [name, id],
    effect: 'The consumers of the group skip entries, or get them again.',
  },
  {
    label: 'Remove',
    command: 'xgroup|destroy',
    words: (_, [name]) => [name],
    effect: 'The group, its consumers and its list of pending entries are lost.',
  },
];

const idle = (ms) => duration(plain(ms) / 1000);
const heading = (title, extra) => h('div.subheader.spread', h('h2', title), extra);

export async function streamGroups(about) {
  if (!may('xinfo|groups')) return null;
  const details = h('div');
  const show = async (name) => fill(details, await groupDetails(about, name));
  const buttons = buttonColumn((row) => [
    may('xinfo|consumers', 'xpending') && button('Show', () => show(row[0])),
    operationButtons(GROUP_OPERATIONS, about, row),
  ]);
  const list = replyTable(['Group', 'Consumers', 'Pending', 'Lag', 'Last delivered'], {
    extra: [buttons],
    minor: ['Consumers', 'Last delivered'],
    whenEmpty: 'No groups',
  });
  const groups = (await about.call('XINFO', 'GROUPS', about.key)).map(toObject);
  list.update(groups.map((group) =>
    [group.name, count(group.consumers), count(group.pending), count(plain(group.lag)), group['last-delivered-id']]));
  return h('div.groups', heading('Consumer groups', operationButtons([CREATE], about)), list.element, details);
}

async function groupDetails({ key, call, reload }, group) {
  const buttons = (operation) => [buttonColumn((row) => operationButtons([operation], { key, call, reload }, row))];
  const words = (_, [first]) => [group, first];
  const consumers = replyTable(['Consumer', 'Pending', 'Idle'], {
    extra: buttons({
      label: 'Remove',
      command: 'xgroup|delconsumer',
      words,
      effect: 'Its pending entries are never delivered again.',
    }),
    whenEmpty: 'No consumers',
  });
  const pending = replyTable(['ID', 'Consumer', 'Idle', 'Deliveries'], {
    extra: buttons({
      label: 'Acknowledge',
      command: 'xack',
      words,
      effect: 'The entry counts as processed, and is not delivered again.',
    }),
    minor: ['Idle', 'Deliveries'],
    whenEmpty: 'No pending entries',
  });
  consumers.update((await call('XINFO', 'CONSUMERS', key, group)).map(toObject)
    .map((one) => [one.name, one.pending, idle(one.idle)]));
  const entries = await call('XPENDING', key, group, '-', '+', MAX_PENDING);
  pending.update(entries.map(([id, consumer, ms, deliveries]) => [id, consumer, idle(ms), deliveries]));
  return [
    heading(`Consumers of ${display(group, 60)}`), consumers.element,
    heading(entries.length < MAX_PENDING ? 'Pending entries' : `The oldest ${MAX_PENDING} pending entries`), pending.element,
  ];
}
