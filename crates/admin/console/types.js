// How the key browser reads each data type.
//
// `length` and `reader` are commands. A collection also has `columns`, and `read(run, position)`, which returns one
// page as `{rows, next}`. `run` calls the reader on the key. `next` is null after the last page. A type
// that cannot list its items has `summary(run)` instead, which returns all rows. A type
// with a `view` builds its own elements. `scan` finds the elements that match a pattern. `name` replaces the reply of TYPE.
// `readDescending` returns the pages in the opposite order.

import { may } from './api.js';
import { concat } from './bytes.js';
import { FieldList } from './fields.js';
import { batchOnKey } from './keyspace.js';
import { isError, pairs, plain } from './replies.js';
import { timeSeries } from './series.js';

const PAGE_ROWS = 100;
const MAX_SCANS_PER_PAGE = 50;
const LAST_ARRAY_INDEX = 2n ** 64n - 2n;
const QUANTILES = ['0', '0.01', '0.1', '0.25', '0.5', '0.75', '0.9', '0.99', '0.999', '1'];

const page = (rows, after) => ({ rows, next: rows.length < PAGE_ROWS ? null : after(rows.at(-1)[0]) });
const single = (items) => items.map((item) => [item]);

/** Returns a `read` function for a command like HSCAN. It takes a limited number of steps, because matches can be rare. */
export function scanner(toRows, filter = '') {
  const match = filter ? ['MATCH', /[*?[\\]/.test(filter) ? filter : `*${filter}*`] : [];
  return async (run, cursor = '0') => {
    let items = [];
    for (let step = 0; step === 0 || (step < MAX_SCANS_PER_PAGE && items.length === 0 && cursor !== '0'); step += 1) {
      [cursor, items] = await run(cursor, 'COUNT', filter ? 10 * PAGE_ROWS : PAGE_ROWS, ...match);
    }
    return { rows: toRows(items), next: cursor === '0' ? null : cursor };
  };
}

const scanned = (command, rows) => ({ reader: command, read: scanner(rows), scan: { command, rows } });

async function readList(run, start = 0) {
  const items = await run(start, start + PAGE_ROWS - 1);
  return page(items.map((item, index) => [String(start + index), item]), () => start + PAGE_ROWS);
}

const sortedSetReader = (...options) => async (run, start = 0) =>
  page(pairs(await run(start, start + PAGE_ROWS - 1, ...options, 'WITHSCORES')), () => start + PAGE_ROWS);

async function readStream(run, end = '+') {
  const entries = await run(end, '-', 'COUNT', PAGE_ROWS);
  return page(entries.map(([id, fields]) => [id, new FieldList(fields)]), (id) => `(${id}`);
}

async function readArray(run, start = 0n) {
  const items = await run(String(start), String(LAST_ARRAY_INDEX), 'LIMIT', PAGE_ROWS);
  const rows = items.map(([index, value]) => [String(index.integer ?? index), value]);
  return page(rows, (index) => (BigInt(index) < LAST_ARRAY_INDEX ? BigInt(index) + 1n : null));
}

async function readVectorSet(run, start = '-', { key }) {
  const names = await run(start, '+', PAGE_ROWS);
  const attributes = await batchOnKey(key, may('vgetattr') ? names.map((name) => ['VGETATTR', key, name]) : []);
  const rows = names.map((name, index) => [name, isError(attributes[index]) ? null : attributes[index] ?? null]);
  return page(rows, (name) => concat('(', name));
}

// FT.SUGGET has no offset, so each page asks for the earlier ones again.
async function readSuggestions(run, start = 0) {
  const items = await run('', 'WITHSCORES', 'WITHPAYLOADS', 'MAX', start + PAGE_ROWS);
  const rows = [];
  for (let at = 3 * start; at < items.length; at += 3) rows.push([items[at], items[at + 1], items[at + 2]]);
  return page(rows, () => start + PAGE_ROWS);
}

const text = (reply) => String(plain(reply) ?? 'none');
const readInfo = async (run) => pairs((await run()).map(text));
const info = (reader) => ({ reader, columns: ['Property', 'Value'], summary: readInfo });

async function readTopK(run) {
  return pairs(await run('WITHCOUNT')).map(([item, count]) => [item, text(count)]);
}

async function readQuantiles(run) {
  return (await run(...QUANTILES)).map((value, index) => [QUANTILES[index], value]);
}

export const TYPES = new Map(Object.entries({
  string: { length: 'strlen', reader: 'getrange' },
  hash: { length: 'hlen', columns: ['Field', 'Value'], ...scanned('hscan', pairs) },
  list: { length: 'llen', reader: 'lrange', columns: ['Index', 'Value'], read: readList },
  set: { length: 'scard', columns: ['Member'], ...scanned('sscan', single) },
  zset: {
    length: 'zcard',
    columns: ['Member', 'Score'],
    ...scanned('zscan', pairs),
    reader: 'zrange',
    read: sortedSetReader(),
    readDescending: sortedSetReader('REV'),
  },
  stream: { length: 'xlen', reader: 'xrevrange', columns: ['ID, newest first', 'Fields'], read: readStream },
  array: { length: 'arcount', reader: 'arscan', columns: ['Index', 'Value'], read: readArray },
  vectorset:
    { name: 'vector set', length: 'vcard', reader: 'vrange', columns: ['Element', 'Attributes'], read: readVectorSet },
  trietype0: {
    name: 'suggestions',
    length: 'ft.suglen',
    reader: 'ft.sugget',
    columns: ['Suggestion', 'Rank', 'Payload'],
    read: readSuggestions,
  },
  'ReJSON-RL': { name: 'JSON', reader: 'json.get' },
  'MBbloom--': { name: 'Bloom filter', ...info('bf.info') },
  MBbloomCF: { name: 'cuckoo filter', ...info('cf.info') },
  'CMSk-TYPE': { name: 'count-min sketch', ...info('cms.info') },
  'TopK-TYPE': { name: 'Top-K', reader: 'topk.list', columns: ['Item', 'Estimated count'], summary: readTopK },
  'TDIS-TYPE':
    { name: 't-digest', reader: 'tdigest.quantile', columns: ['Quantile', 'Estimated value'], summary: readQuantiles },
  'TSDB-TYPE': { name: 'time series', reader: 'ts.range', view: timeSeries },
}));

export const typeName = (type) => TYPES.get(type)?.name ?? type;
