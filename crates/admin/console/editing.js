// Runs the operations of operations.js, and creates keys.

import { firstOrThrow, may } from './api.js';
import { display, joinLine } from './bytes.js';
import { askForm, inform } from './dialog.js';
import { h } from './dom.js';
import { FieldList } from './fields.js';
import { callerFor, mayWrite } from './keyspace.js';
import { OPERATIONS } from './operations.js';
import { plain } from './replies.js';
import { table } from './table.js';
import { typeName } from './types.js';
import { button, empty, toast } from './widgets.js';

const MAX_ROWS = 2000;
const MAX_CELL_CHARACTERS = 500;
const MAX_RESULT_CHARACTERS = 20_000;

const creation = ({ create, key }) => create ?? key[0];
export const creatableTypes = () =>
  [...OPERATIONS].filter(([, operations]) => mayWrite(creation(operations).command)).map(([type]) => type);

/** Formats a reply as one line of a table. */
export function cellText(reply, limit = MAX_CELL_CHARACTERS) {
  if (reply instanceof FieldList) return String(reply).slice(0, limit);
  if (Array.isArray(reply)) return joinLine(reply.slice(0, limit)).slice(0, limit);
  return reply === null ? '' : display(typeof reply === 'number' ? String(reply) : plain(reply), limit);
}

/** Creates a table whose rows are arrays of replies. The `minor` columns are hidden if space is short. */
export function replyTable(titles, { extra = [], minor = [], limit, whenEmpty = 'No elements' } = {}) {
  const show = (cell) => (cell instanceof FieldList ? cell.render() : h('code', cellText(cell, limit)));
  const column = (title, index) =>
    ({ title, kind: minor.includes(title) ? 'wrap detail' : 'wrap', cell: (row) => show(row[index]) });
  const list = table([...titles.map(column), ...extra], { limit: MAX_ROWS, whenEmpty: empty(whenEmpty) });
  list.element.tabIndex = 0;
  return list;
}

/** Returns a button for each operation that the user may run. `about` has the `key`, its `call`, and `reload()`. */
export function operationButtons(operations = [], about, row) {
  return operations
    .filter(({ command, result }) => (result ? may : mayWrite)(command))
    .map((operation) =>
      button(operation.label, () => perform(operation, about, row), { kind: operation.effect && 'danger' }));
}

async function perform(operation, about, row) {
  const { label, fields = [], effect, result } = operation;
  const subject = [about.key, ...(row ?? []).slice(0, effect ? 2 : 1)].map((part) => cellText(part, 100)).join(' · ');
  let reply;
  const submit = async (values) => (reply = await run(operation, about, values, row));
  const form =
    { title: label, subject, note: effect, fields: fields.call?.(null, row) ?? fields, destructive: effect, submit };
  if (result && form.fields.length === 0) await submit([]);
  else if (!(await askForm({ ...form, verb: effect || result ? label : 'Save' }))) return result || about.reload();
  if (!result) return about.reload();
  const list = replyTable(result.columns, { limit: MAX_RESULT_CHARACTERS });
  list.update(result.rows(reply));
  return inform(label, [h('code.subject', subject), list.element]);
}

async function run({ command, words = (values) => values, refused, check }, { key, call }, values, row) {
  const onKey = (name, ...rest) => call(...name.toUpperCase().split('|'), key, ...rest);
  await check?.(onKey, row);
  const reply = await onKey(command, ...words(values, row));
  if (refused && (reply === 0 || reply === null)) throw new Error(refused);
  // A command for several items reports the error of each.
  if (Array.isArray(reply)) firstOrThrow(reply);
  return reply;
}

/** Asks for a name, a type and the first content. Resolves to the new key, or to undefined if the user cancels. */
export async function createKey() {
  const options = creatableTypes().map((type) => [type, typeName(type)]);
  let about;
  async function checkFree() {
    if ((await about.call('TYPE', about.key)).status !== 'none') throw new Error('A key with this name exists.');
  }
  async function choose([key, type]) {
    about = { key, type, call: callerFor(key) };
    await checkFree();
  }
  const fields = [{ label: 'Name' }, { label: 'Type', options }];
  if (!(await askForm({ title: 'New key', fields, verb: 'Next', submit: choose }))) return undefined;
  const operation = { ...creation(OPERATIONS.get(about.type)), check: checkFree };
  const form =
    { title: `New ${typeName(about.type)}`, subject: display(about.key), fields: operation.fields, verb: 'Create' };
  if (!(await askForm({ ...form, submit: (values) => run(operation, about, values) }))) return undefined;
  toast('Key created.');
  return about.key;
}
