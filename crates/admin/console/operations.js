// What the user can do with a key of each type.
//
// An operation runs `command` on the key, followed by `words(values, row)`, by default the values. These come from a form
// with `fields` (see dialog.js), which may be a function of the row. Further properties are optional:
//
// effect   makes the operation destructive, and says what is lost
// refused  the error to show if the reply is 0 or null
// result   shows the reply as a table: `{columns, rows(reply)}`
// check    runs first, and throws if the value is no longer the one that the user has seen
//
// `key` lists the operations on the whole key, and `row` those on one element. `create` makes a new key, and is by default
// the first one in `key`.

import { splitLine, toHex } from './bytes.js';
import { pairs } from './replies.js';

export const CHANGED = 'Another client has changed the value. Cancel to load it again.';
const GONE = 'The element no longer exists.';
const EXISTS = 'It exists already.';

const bytes = (label, value) => ({ label, value, optional: true });
const long = (label, value) => ({ label, value, optional: true, rows: 6 });
const text = (label, value, placeholder) => ({ label, value, placeholder, type: 'text' });
const optionalText = (label, placeholder) => ({ label, placeholder, type: 'text', optional: true });
const ITEM = [bytes('Item')];
const PATH = text('Path', '$');
const numbers = (line) => line.split(/[\s,[\]]+/).filter(Boolean);

const add = (command, fields, more) => ({ label: 'Add', command, fields, ...more });
const edit = (command, fields, words, more) => ({ label: 'Edit', command, fields, words, ...more });
const remove = (command, words = (_, [first]) => [first], effect = 'This cannot be undone.') =>
  ({ label: 'Remove', command, words, effect, refused: GONE });
const lookUp = (command, column, answer = (reply) => [reply].flat()[0]) =>
  ({ label: 'Look up', command, fields: ITEM, result: { columns: [column], rows: (reply) => [[answer(reply)]] } });
const membership = (command) => lookUp(command, 'Contained', (reply) => (reply ? 'Probably' : 'No'));

async function checkListElement(run, [index, value]) {
  const [current] = await run('LRANGE', index, index);
  if (current === undefined || toHex(current) !== toHex(value)) throw new Error(CHANGED);
}

export const OPERATIONS = new Map(Object.entries({
  string: {
    create: add('set', [long('Value')], { words: ([value]) => [value, 'NX'], refused: EXISTS }),
  },
  hash: {
    key: [add('hsetnx', [bytes('Field'), long('Value')], { refused: EXISTS })],
    row: [
      edit('hsetex', ([, value]) => [long('Value', value)],
        ([value], [name]) => ['FXX', 'KEEPTTL', 'FIELDS', 1, name, value], { refused: GONE }),
      remove('hdel'),
    ],
  },
  list: {
    key: [add('rpush', [long('Value')], { label: 'Append' }), add('lpush', [long('Value')], { label: 'Prepend' })],
    row: [
      edit('lset', ([, value]) => [long('Value', value)], ([value], [index]) => [index, value], { check: checkListElement }),
      remove('lrem', (_, [, value]) => [1, value], 'This removes the first element with this value, and cannot be undone.'),
    ],
  },
  set: {
    key: [add('sadd', [bytes('Member')], { refused: EXISTS })],
    row: [remove('srem')],
  },
  zset: {
    key: [add('zadd', [bytes('Member'), text('Score')], { words: ([name, score]) => ['NX', score, name], refused: EXISTS })],
    row: [
      edit('zadd', ([, score]) => [text('Score', score)], ([score], [name]) => ['XX', 'CH', score, name],
        { refused: 'The member has this score already, or no longer exists.' }),
      remove('zrem'),
    ],
  },
  stream: {
    key: [add('xadd', [text('ID', '*'), text('Fields and values', '', 'status paid note "two words"')],
      { words: ([id, line]) => [id, ...splitLine(line)] })],
    row: [remove('xdel')],
  },
  array: {
    key: [add('arset', [text('Index'), long('Value')], { label: 'Set' })],
    row: [edit('arset', ([, value]) => [long('Value', value)], ([value], [index]) => [index, value]), remove('ardel')],
  },
  vectorset: {
    key: [add('vadd', [bytes('Element'), text('Vector', '', '0.1, 0.7, 0.2')],
      { label: 'Set', words: ([name, vector]) => ['VALUES', numbers(vector).length, ...numbers(vector), name] })],
    row: [
      {
        label: 'Vector',
        command: 'vemb',
        words: (_, [name]) => [name],
        result: { columns: ['Dimension', 'Value'], rows: (reply) => (reply ?? []).map((value, index) => [index, value]) },
      },
      {
        label: 'Similar',
        command: 'vsim',
        words: (_, [name]) => ['ELE', name, 'WITHSCORES'],
        result: { columns: ['Element', 'Similarity'], rows: pairs },
      },
      edit('vsetattr', ([, attributes]) => [long('Attributes as JSON', attributes ?? '')], ([json], [name]) => [name, json],
        { refused: GONE }),
      remove('vrem'),
    ],
  },
  trietype0: {
    key: [add('ft.sugadd', [bytes('Suggestion'), text('Score', '1'), bytes('Payload')],
      { label: 'Set', words: ([name, score, payload]) => [name, score, ...(payload ? ['PAYLOAD', payload] : [])] })],
    row: [remove('ft.sugdel')],
  },
  'ReJSON-RL': {
    create: add('json.set', [{ ...text('JSON', '{}'), rows: 10 }],
      { words: ([json]) => ['$', json, 'NX'], refused: EXISTS }),
    key: [
      { label: 'Get path', command: 'json.get', fields: [PATH], result: { columns: ['Matches'], rows: (json) => [[json]] } },
      add('json.set', [text('Path', '', '$.name'), { ...text('JSON'), rows: 6 }],
        { label: 'Set path', refused: 'The parent of this path does not exist.' }),
      add('json.del', [text('Path', '', '$.name')],
        { label: 'Remove path', effect: 'All matches are deleted. This cannot be undone.', refused: 'Nothing matches.' }),
    ],
  },
  'MBbloom--': {
    create: add('bf.reserve', [text('Error rate', '0.01'), text('Capacity', '1000')]),
    key: [add('bf.add', ITEM), membership('bf.exists')],
  },
  MBbloomCF: {
    create: add('cf.reserve', [text('Capacity', '1000')]),
    key: [
      add('cf.add', ITEM),
      membership('cf.exists'),
      add('cf.del', ITEM,
        { label: 'Remove item', effect: 'If the item was never added, another one can be lost.', refused: GONE }),
    ],
  },
  'CMSk-TYPE': {
    create: add('cms.initbydim', [text('Width', '2000'), text('Depth', '5')]),
    key: [add('cms.incrby', [...ITEM, text('Count', '1')]), lookUp('cms.query', 'Estimated count')],
  },
  'TopK-TYPE': {
    create: add('topk.reserve', [text('Number of items to keep', '10')]),
    key: [add('topk.incrby', [...ITEM, text('Count', '1')]), lookUp('topk.count', 'Estimated count')],
  },
  'TDIS-TYPE': {
    create: add('tdigest.create', [text('Compression', '100')], { words: ([size]) => ['COMPRESSION', size] }),
    key: [add('tdigest.add', [text('Values', '', '1.5, 20, 3')], { words: ([line]) => numbers(line) })],
  },
  'TSDB-TYPE': {
    create: add('ts.create',
      [text('Retention in ms, or 0 to keep all samples', '0'), optionalText('Labels', 'room kitchen')],
      { words: ([ms, labels]) => ['RETENTION', ms, ...(labels.trim() ? ['LABELS', ...splitLine(labels)] : [])] }),
    key: [
      add('ts.add', [text('Unix time in ms, or * for now', '*'), text('Value')]),
      add('ts.del', [text('From Unix time in ms'), text('To Unix time in ms')],
        { label: 'Remove samples', effect: 'The samples in this period are deleted.', refused: 'This period has no samples.' }),
    ],
  },
}));
