// Actions on many keys. Each collects the names first, and then changes only the keys that the user has confirmed.

import { may, session } from './api.js';
import { display, fromHex, toHex } from './bytes.js';
import { askForm, inform, withProgress } from './dialog.js';
import { h } from './dom.js';
import { count, plural } from './format.js';
import { KeyScan, mayWrite, targetOf } from './keyspace.js';
import { isError } from './replies.js';
import { toast } from './widgets.js';

const MAX_KEYS = 100_000;
const MAX_NAME_BYTES = 32 << 20;
const STEP_KEYS = 500;
const SHOWN_NAMES = 5;

const ACTIONS = [
  {
    label: 'Expire keys',
    isOffered: () => mayWrite('expire', 'persist'),
    title: (keys) => `Set the expiry of ${keys}?`,
    fields: [{ label: 'Seconds until the keys are deleted. Leave empty to keep them.', type: 'number', optional: true }],
    verb: 'Set expiry',
    done: 'changed',
    command([seconds]) {
      if (seconds !== '' && !(seconds >= 1)) throw new Error('Enter at least 1 second.');
      return (key) => (seconds ? ['EXPIRE', key, seconds] : ['PERSIST', key]);
    },
  },
  {
    label: 'Delete keys',
    isOffered: () => mayWrite('unlink') || mayWrite('del'),
    title: (keys) => `Delete ${keys}?`,
    effect: 'This cannot be undone.',
    fields: [],
    verb: 'Delete',
    done: 'deleted',
    command: () => (key) => [may('unlink') ? 'UNLINK' : 'DEL', key],
  },
];

export const bulkActions = () => ACTIONS.filter((action) => action.isOffered());

/** Runs an action on the selected keys that pass `filters`, which are options of SCAN. Resolves to false if the user declines. */
export async function runBulkAction({ title, effect, fields, verb, done, command }, selection, filters) {
  const { db } = session;
  const found = await withProgress('Counting the keys', (task) => collect(selection, filters, task));
  if (!found) return false;
  const { keys, caveats } = found;
  const names = keys.slice(0, SHOWN_NAMES).map((key) => h('p.clip', display(key)));
  let commandFor;
  const confirmed = await askForm({
    title: title(`${plural(keys.length, 'key')} in db${db}`),
    subject: [names, keys.length > SHOWN_NAMES && h('p.muted', `and ${count(keys.length - SHOWN_NAMES)} more`)],
    note: [...caveats, effect].filter(Boolean).join(' '),
    fields,
    verb,
    destructive: true,
    submit: (values) => (commandFor = command(values)),
  });
  if (!confirmed) return false;
  const { changed, problem } = await withProgress('Changing the keys', (task) => apply(keys, commandFor, db, task));
  const summary = `${count(changed)} of ${plural(keys.length, 'key')} ${done}.`;
  if (problem) await inform('Not all keys were changed', [h('p', summary), h('p.notice.bad', problem)]);
  else toast(summary);
  return true;
}

/** Returns the keys, and what is left out. Returns nothing if the user has stopped the task. */
async function collect(selection, filters, task) {
  const ids = new Set(selection.ids);
  if (selection.prefixes.size === 0) return { keys: [...ids].map(fromHex), caveats: [] };
  const scan = new KeyScan();
  let [nameBytes, skipped] = [0, 0];
  while (!scan.done && ids.size < MAX_KEYS && nameBytes < MAX_NAME_BYTES) {
    const found = await scan.step(['COUNT', 1000, ...filters], (key) => [['TYPE', key]], (key) => selection.has(toHex(key)));
    if (task.isStopped) return undefined;
    // The tree does not show the other keys either.
    const readable = found.filter(({ replies }) => !isError(replies[0])).map(({ key }) => toHex(key));
    for (const id of readable) {
      ids.add(id);
      nameBytes += id.length / 2;
    }
    skipped += found.length - readable.length;
    task.show(`${plural(ids.size, 'key')} so far`);
  }
  const caveats = [
    !scan.done && 'There may be more keys than one action can take. Repeat a deletion, or narrow the search.',
    skipped > 0 && `Left out, because not readable: ${plural(skipped, 'key')}.`,
    scan.missed.length > 0 && `The keys of ${scan.missed.join(', ')} are left out.`,
  ];
  return { keys: [...ids].map(fromHex), caveats };
}

/** Sends one command per key, so that a key which the user may not change does not fail the others. */
async function apply(keys, commandFor, db, task) {
  let [changed, problem] = [0, undefined];
  try {
    for (let start = 0; start < keys.length && !task.isStopped; start += STEP_KEYS) {
      task.show(`${count(start)} of ${plural(keys.length, 'key')}`, start, keys.length);
      for (const [target, own] of Map.groupBy(keys.slice(start, start + STEP_KEYS), targetOf)) {
        const replies = await target.batch(own.map(commandFor), { db });
        changed += replies.filter((reply) => reply === 1).length;
        const refusal = replies.find(isError);
        problem ??= refusal && display(refusal.error);
      }
    }
  } catch (error) {
    problem = `${error.message} Up to ${STEP_KEYS} more keys may have changed.`;
  }
  return { changed, problem };
}
