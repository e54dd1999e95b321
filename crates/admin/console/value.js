// The panel that shows and changes one key.

import { may } from './api.js';
import { display, hexDump, toBytes, toText } from './bytes.js';
import { askForm, confirmAction } from './dialog.js';
import { fill, h } from './dom.js';
import { cellText, operationButtons, replyTable } from './editing.js';
import { bytes, count, duration, plural } from './format.js';
import { streamGroups } from './groups.js';
import { callerFor, mayWrite } from './keyspace.js';
import { CHANGED, OPERATIONS } from './operations.js';
import { scanner, typeName, TYPES } from './types.js';
import { button, buttonColumn, empty, searchField, select, toast } from './widgets.js';

const PREVIEW_BYTES = 64 * 1024;
const MAX_JSON_BYTES = 2 * 1024 * 1024;
const MAX_ROWS = 2000;
const ORDERS = [['read', 'Lowest first'], ['readDescending', 'Highest first']];
const JSON_FORMAT = ['INDENT', '  ', 'NEWLINE', '\n', 'SPACE', ' '];

const failure = (error) => h('div.padded', h('p.notice.warn', { role: 'alert' }, error.message));
const preview = (text) => h('pre.value', { tabindex: 0, role: 'group', 'aria-label': 'Value' }, text);

/** Returns the panel, which loads in the background. Calls `onDelete` after the user has deleted the key. */
export function keyPanel(key, onDelete) {
  const [actions, body] = [h('div.actions'), h('div', empty('Loading…'))];
  const call = callerFor(key);
  const reload = () => load().catch((error) => fill(body, failure(error)));

  async function load() {
    const about = { key, call, reload, ...(await inspect(key, call)) };
    if (about.type === 'none') {
      fill(actions);
      return fill(body, empty('No such key', 'It has expired, was deleted, or is in another database.'));
    }
    const groups = about.type === 'stream' && (await streamGroups(about).catch(failure));
    fill(body, properties(about), await content(about).catch(failure), groups);
    fill(actions,
      operationButtons(OPERATIONS.get(about.type)?.key, about),
      button('Reload', reload),
      mayWrite('expire', 'persist', 'ttl') && button('Set expiry', () => editExpiry(about).then(reload)),
      (mayWrite('unlink') || mayWrite('del')) && button('Delete', () => remove(about, onDelete), { kind: 'danger' }));
  }

  reload();
  return h('section.card', h('header', h('h2', h('code', display(key))), actions), body);
}

async function inspect(key, call) {
  const type = (await call('TYPE', key)).status;
  const optional = (command) => (may(command) ? call(...command.split('|'), key).catch(() => null) : null);
  const commands = ['ttl', 'memory|usage', 'object|encoding', TYPES.get(type)?.length];
  const [ttl, size, encoding, length] = await Promise.all(commands.map(optional));
  return { type, ttl, size, encoding, length };
}

function properties({ type, ttl, size, encoding, length }) {
  const item = (name, value, format = String) => value !== null && h('div', h('dt', name), h('dd', format(value)));
  return h('dl.properties',
    item('Type', type, typeName),
    item('Length', length, type === 'string' ? bytes : count),
    item('Memory', size, bytes),
    item('Expires', ttl, (seconds) => (seconds < 0 ? 'Never' : `in ${duration(seconds.integer ?? seconds)}`)),
    item('Encoding', encoding));
}

async function content(about) {
  const type = TYPES.get(about.type);
  if (!type) return empty(`No viewer for the type ${about.type}`, 'Use the command line to read this key.');
  if (!may(type.reader)) return empty('Value hidden', `Showing it needs permission for ${type.reader.toUpperCase()}.`);
  if (type.summary) return sketch(about, type);
  if (type.view) return type.view(about);
  if (type.columns) return collection(about, type);
  return about.type === 'string' ? string(about) : json(about);
}

async function string(about) {
  const value = await about.call('GETRANGE', about.key, 0, PREVIEW_BYTES - 1);
  const truncated = toBytes(value).length === PREVIEW_BYTES && about.length !== PREVIEW_BYTES;
  const text = toText(value, truncated);
  const isText = text !== null && !/[^\P{Cc}\t\r\n]/u.test(text);
  const output = preview();
  const show = (format) => {
    output.classList.toggle('hex', format === 'hex');
    fill(output, format === 'hex' ? hexDump(value) : isText ? text : display(value, PREVIEW_BYTES));
  };
  const format = select('Format', [['text', 'Text'], ['hex', 'Hex']], isText ? 'text' : 'hex', show);
  show(format.value);
  const edit = {
    label: 'Edit value',
    command: 'set',
    fields: [{ label: 'Value', value, rows: 10, optional: true }],
    words: ([changed]) => [changed, 'IFEQ', value, 'KEEPTTL'],
    refused: CHANGED,
  };
  return [output, h('div.footnote.spread',
    format, truncated ? `Showing the first ${bytes(PREVIEW_BYTES)}` : operationButtons([edit], about))];
}

async function json(about) {
  if (about.size > MAX_JSON_BYTES) return empty('Too large to show', 'Read a part of it with “Get path”.');
  // The server formats the document, because JSON.parse would round large numbers.
  const text = await about.call('JSON.GET', about.key, ...JSON_FORMAT) ?? '';
  const edit = {
    label: 'Edit value',
    command: 'json.set',
    fields: [{ label: 'JSON', value: text, rows: 16, type: 'text' }],
    words: ([changed]) => ['$', changed, 'XX'],
    refused: CHANGED,
    async check(run) {
      if ((await run('JSON.GET', ...JSON_FORMAT)) !== text) throw new Error(CHANGED);
    },
  };
  const footer = text.length > PREVIEW_BYTES ? 'Truncated' : operationButtons([edit], about);
  return [preview(text.slice(0, PREVIEW_BYTES)), h('div.footnote', footer)];
}

async function sketch({ key, call }, { reader, columns, summary }) {
  const list = replyTable(columns);
  list.update(await summary((...words) => call(reader, key, ...words)));
  return list.element;
}

/** Shortens the large cells of a row. Such a row has no buttons, because they would act on the shortened value. */
function bounded(row) {
  const isLarge = (cell) => JSON.stringify(cell).length > PREVIEW_BYTES;
  if (!row.some(isLarge)) return row;
  return Object.assign(row.map((cell) => (isLarge(cell) ? cellText(cell) : cell)), { shortened: true });
}

async function collection(about, type) {
  const operations = OPERATIONS.get(about.type).row;
  const buttons = buttonColumn((row) => !row.shortened && operationButtons(operations, about, row));
  const list = replyTable(type.columns, { extra: [buttons] });
  const [summary, more] = [h('span'), button('Load more', () => load(listing))];
  const filter = may(type.scan?.command) && searchField('Filter, such as name*');
  const restart = () => start().catch((error) => toast(error.message, 'bad'));
  const order = type.readDescending && select('Order', ORDERS, 'read', restart);
  let listing;

  function start() {
    const command = filter.value ? type.scan.command : type.reader;
    const read = filter.value ? scanner(type.scan.rows, filter.value) : type[order?.value ?? 'read'];
    // The matches of a filter have no order.
    if (order) order.hidden = Boolean(filter.value);
    const run = (...words) => about.call(command, about.key, ...words);
    listing = { rows: [], read: (position) => read(run, position, about) };
    return load(listing);
  }

  async function load(loaded) {
    const page = await loaded.read(loaded.position);
    if (loaded !== listing) return;
    listing.rows.push(...page.rows.map(bounded));
    listing.position = page.next;
    list.update(listing.rows);
    more.hidden = page.next === null || listing.rows.length >= MAX_ROWS;
    fill(summary, page.next !== null && 'First ', plural(listing.rows.length, 'element'));
  }

  await start();
  if (filter) filter.addEventListener('change', restart);
  return [list.element, h('div.footnote.spread', summary, h('div.actions', order, filter, more))];
}

function editExpiry({ key, ttl, call }) {
  const label = 'Seconds until the key is deleted. Leave empty to keep it.';
  const fields = [{ label, type: 'number', value: ttl > 0 ? ttl : '', placeholder: 'Never', optional: true }];
  async function submit([seconds]) {
    if (seconds !== '' && !(seconds >= 1)) throw new Error('Enter at least 1 second. To delete the key now, use Delete.');
    await (seconds ? call('EXPIRE', key, seconds) : call('PERSIST', key));
  }
  return askForm({ title: 'Set expiry', fields, submit });
}

async function remove({ key, call }, onDelete) {
  const effect = 'This cannot be undone.';
  if (!(await confirmAction({ title: 'Delete this key?', subject: display(key), effect, verb: 'Delete' }))) return;
  await call(may('unlink') ? 'UNLINK' : 'DEL', key);
  toast('Key deleted.');
  onDelete();
}
