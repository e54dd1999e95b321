// The key browser: a search with SCAN on the left, and the selected key on the right.

import { bulkActions, runBulkAction } from './bulk.js';
import { fromHex } from './bytes.js';
import { fill, h } from './dom.js';
import { creatableTypes, createKey } from './editing.js';
import { count, plural } from './format.js';
import { KeyScan, keysPlace, runOnKey } from './keyspace.js';
import { KeyTree } from './keytree.js';
import { explain, isError } from './replies.js';
import { typeName, TYPES } from './types.js';
import { keyPanel } from './value.js';
import { button, databasePicker, empty, searchField, select } from './widgets.js';

export const keys = {
  id: 'keys',
  title: 'Keys',
  summary: 'Find, inspect and change keys.',
  icon: 'M5 8a3 3 0 1 0 0 6 3 3 0 0 0 0-6zM7.2 8.8L13.5 2.5M11.5 4.5l2 2',
  needs: ['scan', 'type'],
  open: (page) => new KeyBrowser(page),
};

const PAGE_KEYS = 1000;
const MAX_LISTED_KEYS = 5000;
const MAX_SCANS_PER_PAGE = 50;
const TYPE_OPTIONS = [['', 'All types'], ...[...TYPES.keys()].map((name) => [name, typeName(name)])];
const isPattern = (text) => /[*?[\\]/.test(text);

/** Continues a search until it has a page of keys. The number of steps is limited, because matches can be rare. */
async function scanPage({ filters, scan }) {
  const rows = [];
  for (let step = 0; step < MAX_SCANS_PER_PAGE && rows.length < PAGE_KEYS && !scan.done; step += 1) {
    const found = await scan.step(['COUNT', step < 10 ? PAGE_KEYS / 10 : PAGE_KEYS, ...filters], (key) => [['TYPE', key]]);
    rows.push(...found.map(({ key, replies }) => ({ key, type: replies[0].status })));
  }
  // A key has no type here if the user may not access it, if it has moved, or if its name is too long to send.
  const readable = rows.filter((row) => row.type);
  return { rows: readable, skipped: rows.length - readable.length };
}

class KeyBrowser {
  #page;
  #search;
  #text = searchField('Name or pattern, such as user:*');
  #type = select('Type', TYPE_OPTIONS, '', () => this.#start());
  #tree = new KeyTree({ onOpen: (key) => this.#show(key), onTick: bulkActions().length > 0 && (() => this.#showTicks()) });
  #all = h('input', { type: 'checkbox', onchange: () => this.#toggleAll() });
  #bulk = h('div.actions',
    bulkActions().map((action) => button(action.label, () => this.#run(action), { kind: action.effect && 'danger' })));
  #summary = h('span', { role: 'status' });
  #more = button('Scan more', () => this.#load(this.#search));
  #detail = h('div.key-detail');

  constructor(page) {
    this.#page = page;
    const onsubmit = (event) => {
      event.preventDefault();
      this.#start();
    };
    const create = creatableTypes().length > 0 && button('New key', () => this.#create());
    page.actions(create, databasePicker(() => this.#start()));
    this.#text.value = page.parameters.get('match') ?? '';
    const ticks = bulkActions().length > 0 && h('header', h('label.check.muted', this.#all, 'All matches'), this.#bulk);
    const footer = h('div.footnote.spread', this.#summary, this.#more);
    page.show(
      h('form.key-search', { role: 'search', onsubmit }, this.#text, this.#type, h('button.primary', 'Search')),
      h('div.browser', h('div.card', ticks, this.#tree.element, footer), this.#detail));
    this.#start();
    const linked = page.parameters.get('key');
    if (linked !== null && /^([0-9a-f]{2})*$/.test(linked)) this.#show(fromHex(linked));
  }

  async #create() {
    const key = await createKey();
    if (key === undefined) return;
    this.#start();
    this.#show(key);
  }

  #start() {
    const [text, type] = [this.#text.value, this.#type.value];
    const filters = ['MATCH', isPattern(text) ? text : `*${text}*`, ...(type ? ['TYPE', type] : [])];
    const search = { text, filters, scan: new KeyScan(), skipped: 0 };
    this.#search = search;
    this.#tree.clear();
    this.#more.hidden = true;
    this.#showTicks();
    fill(this.#summary, 'Searching…');
    this.#showNothing();
    this.#page.attempt(() => this.#load(search).then(() => this.#showExactMatch(search)));
  }

  async #load(search) {
    const { rows, skipped } = await scanPage(search);
    if (search !== this.#search) return;
    search.skipped += skipped;
    this.#tree.add(rows, search.scan.done);
    this.#summarize();
  }

  /** Opens the key with exactly the searched name, or says which cluster node would have it. */
  async #showExactMatch(search) {
    if (!search.text || isPattern(search.text)) return;
    const reply = await runOnKey(search.text, ['TYPE', search.text]);
    const relevant = isError(reply) ? explain(reply.error) && this.#tree.size === 0 : reply.status !== 'none';
    if (relevant && search === this.#search) this.#show(search.text);
  }

  #summarize() {
    const { size } = this.#tree;
    const { done, missed } = this.#search.scan;
    const full = !done && size >= MAX_LISTED_KEYS;
    this.#more.hidden = done || full;
    fill(this.#summary, plural(size, 'key'), done ? keysPlace() : ' found so far',
      this.#search.skipped > 0 && `, ${count(this.#search.skipped)} more not readable`,
      missed.length > 0 && `, without those of ${missed.join(', ')}`,
      full && '. Narrow the search to see others.');
    this.#showTicks();
  }

  #toggleAll() {
    this.#tree.toggleAll();
    this.#showTicks();
  }

  #showTicks() {
    const { selection, size } = this.#tree;
    this.#all.checked = selection.prefixes.has('');
    this.#all.indeterminate = !this.#all.checked && !selection.isEmpty;
    this.#all.disabled = size === 0;
    this.#bulk.hidden = selection.isEmpty;
  }

  async #run(action) {
    if (await runBulkAction(action, this.#tree.selection, this.#search.filters)) this.#start();
  }

  #showNothing() {
    fill(this.#detail, h('div.card', empty('No key selected', 'Select a key to see its value, size and expiry.')));
  }

  #show(key) {
    this.#tree.highlight(key);
    const panel = keyPanel(key, () => {
      this.#tree.remove(key);
      this.#showNothing();
      this.#summarize();
      this.#tree.focus();
    });
    fill(this.#detail, panel);
    panel.scrollIntoView({ block: 'nearest' });
  }
}
