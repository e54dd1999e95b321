// The key browser: a search with SCAN on the left, and the selected key on the right.

import { display, fromHex, toHex } from './bytes.js';
import { fill, h } from './dom.js';
import { creatableTypes, createKey } from './editing.js';
import { count, plural } from './format.js';
import { KeyScan, keysPlace, runOnKey } from './keyspace.js';
import { explain, isError } from './replies.js';
import { typeName, TYPES } from './types.js';
import { keyPanel } from './value.js';
import { button, databasePicker, empty, searchField, select, tag } from './widgets.js';

export const keys = {
  id: 'keys',
  title: 'Keys',
  summary: 'Find, inspect and change keys.',
  icon: 'M5 8a3 3 0 1 0 0 6 3 3 0 0 0 0-6zM7.2 8.8L13.5 2.5M11.5 4.5l2 2',
  needs: ['scan', 'type'],
  open: (page) => new KeyBrowser(page),
};

const PAGE_KEYS = 100;
const MAX_LISTED_KEYS = 5000;
const MAX_SCANS_PER_PAGE = 50;
const TYPE_OPTIONS = [['', 'All types'], ...[...TYPES.keys()].map((name) => [name, typeName(name)])];
const collator = new Intl.Collator('en', { numeric: true });
const isPattern = (text) => /[*?[\\]/.test(text);

/** Continues a search until it has a page of keys. The number of steps is limited, because matches can be rare. */
async function scanPage({ text, type, scan }) {
  const filters = ['MATCH', isPattern(text) ? text : `*${text}*`, ...(type ? ['TYPE', type] : [])];
  const rows = [];
  for (let step = 0; step < MAX_SCANS_PER_PAGE && rows.length < PAGE_KEYS && !scan.done; step += 1) {
    const found = await scan.step(['COUNT', step < 2 ? PAGE_KEYS : 1000, ...filters], (key) => [['TYPE', key]]);
    rows.push(...found.map(({ key, replies }) => ({ key, name: display(key), type: replies[0].status })));
  }
  // A key has no type here if the user may not access it, if it has moved, or if its name is too long to send.
  const readable = rows.filter((row) => row.type).sort((a, b) => collator.compare(a.name, b.name));
  return { rows: readable, skipped: rows.length - readable.length };
}

class KeyBrowser {
  #page;
  #search;
  #rows = new Map();
  #text = searchField('Name or pattern, such as user:*');
  #type = select('Type', TYPE_OPTIONS, '', () => this.#start());
  #list = h('div.key-list', { role: 'group', 'aria-label': 'Keys', onkeydown: (event) => this.#move(event) });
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
    page.show(
      h('form.key-search', { role: 'search', onsubmit }, this.#text, this.#type, h('button.primary', 'Search')),
      h('div.browser', h('div.card', this.#list, h('div.footnote.spread', this.#summary, this.#more)), this.#detail));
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
    const search = { text: this.#text.value, type: this.#type.value, scan: new KeyScan(), skipped: 0 };
    this.#search = search;
    this.#rows.clear();
    this.#more.hidden = true;
    fill(this.#list);
    fill(this.#summary, 'Searching…');
    this.#showNothing();
    this.#page.attempt(() => this.#load(search).then(() => this.#showExactMatch(search)));
  }

  async #load(search) {
    const { rows, skipped } = await scanPage(search);
    if (search !== this.#search) return;
    search.skipped += skipped;
    if (this.#rows.size === 0) fill(this.#list);
    for (const { key, name, type } of rows) {
      if (this.#rows.has(toHex(key))) continue;
      const row = h('button', { tabindex: -1, onclick: () => this.#show(key) }, h('code.clip', name), tag(typeName(type)));
      this.#rows.set(toHex(key), row);
      this.#list.append(row);
    }
    this.#summarize();
  }

  /** Opens the key with exactly the searched name, or says which cluster node would have it. */
  async #showExactMatch(search) {
    if (!search.text || isPattern(search.text)) return;
    const reply = await runOnKey(search.text, ['TYPE', search.text]);
    const relevant = isError(reply) ? explain(reply.error) && this.#rows.size === 0 : reply.status !== 'none';
    if (relevant && search === this.#search) this.#show(search.text);
  }

  #summarize() {
    const { size } = this.#rows;
    const { done, missed } = this.#search.scan;
    const full = !done && size >= MAX_LISTED_KEYS;
    this.#more.hidden = done || full;
    fill(this.#summary, plural(size, 'key'), done ? keysPlace() : ' found so far',
      this.#search.skipped > 0 && `, ${count(this.#search.skipped)} more not readable`,
      missed.length > 0 && `, without those of ${missed.join(', ')}`,
      full && '. Narrow the search to see others.');
    if (size === 0) fill(this.#list, empty('No keys found', !done && 'The scan has not reached the end yet.'));
    else if (!this.#list.querySelector('[tabindex="0"]')) this.#list.firstChild.tabIndex = 0;
  }

  #showNothing() {
    fill(this.#detail, h('div.card', empty('No key selected', 'Select a key to see its value, size and expiry.')));
  }

  #show(key) {
    const id = toHex(key);
    for (const [other, row] of this.#rows) row.setAttribute('aria-current', String(other === id));
    const panel = keyPanel(key, () => {
      this.#rows.get(id)?.remove();
      this.#rows.delete(id);
      this.#showNothing();
      this.#summarize();
      this.#list.querySelector('[tabindex="0"]')?.focus();
    });
    fill(this.#detail, panel);
    panel.scrollIntoView({ block: 'nearest' });
  }

  /** Moves the focus with the arrow keys. The whole list is a single tab stop. */
  #move(event) {
    const next = { ArrowDown: event.target.nextSibling, ArrowUp: event.target.previousSibling }[event.key];
    if (!next) return;
    event.preventDefault();
    for (const row of this.#rows.values()) row.tabIndex = row === next ? 0 : -1;
    next.focus();
  }
}
