// The found keys as a tree, in which the user ticks keys and folders. A folder is a prefix that ends with a colon and
// that several keys share. Names and prefixes are compared in hexadecimal, because they may be binary.

import { display, fromHex, toHex } from './bytes.js';
import { fill, h } from './dom.js';
import { count } from './format.js';
import { typeName } from './types.js';
import { empty, tag } from './widgets.js';

/** Matches the bytes up to the first colon, if that is near enough. */
const PART = /^(?:..){0,100}?3a/;
const MAX_DEPTH = 8;
const collator = new Intl.Collator('en', { numeric: true });

/** The ticked keys and folders. A folder includes the keys that the search has not found yet. */
class KeySelection {
  ids = new Set();
  prefixes = new Set();

  get isEmpty() {
    return this.ids.size + this.prefixes.size === 0;
  }

  has(id) {
    return this.ids.has(id) || [...this.prefixes].some((prefix) => id.startsWith(prefix));
  }

  toggleKey(id) {
    if (!this.ids.delete(id)) this.ids.add(id);
  }

  toggleFolder(prefix) {
    if (this.prefixes.delete(prefix)) return;
    for (const set of [this.ids, this.prefixes]) set.forEach((inner) => inner.startsWith(prefix) && set.delete(inner));
    this.prefixes.add(prefix);
  }
}

export class KeyTree {
  element = h('div.key-list', { role: 'group', 'aria-label': 'Keys', onkeydown: (event) => this.#navigate(event) });
  selection = new KeySelection();
  #keys = new Map();
  /** Whether a folder is open, by prefix. */
  #open = new Map();
  #isComplete = false;
  #current;
  #options;

  /** The options are `{onOpen(key), onTick()}`. Without `onTick`, the rows have no check boxes. */
  constructor(options) {
    this.#options = options;
  }

  get size() {
    return this.#keys.size;
  }

  clear() {
    this.#keys.clear();
    this.#current = undefined;
    this.selection = new KeySelection();
    fill(this.element);
  }

  /** Adds `{key, type}` rows. `isComplete` says that the search has ended. */
  add(rows, isComplete) {
    for (const row of rows) {
      const id = toHex(row.key);
      this.#keys.set(id, { ...row, id, name: display(row.key) });
    }
    this.#isComplete = isComplete;
    this.#draw();
  }

  remove(key) {
    this.#keys.delete(toHex(key));
    // A ticked folder may vanish with the key, and must not stay ticked unseen.
    this.selection = new KeySelection();
    this.#draw();
  }

  highlight(key) {
    this.#current = toHex(key);
    if (this.size > 0) this.#draw();
  }

  toggleAll() {
    this.selection.toggleFolder('');
    this.#draw();
  }

  focus() {
    this.element.querySelector('[tabindex="0"]')?.focus();
  }

  #draw() {
    if (this.size === 0) {
      return fill(this.element, empty('No keys found', !this.#isComplete && 'The scan has not reached the end yet.'));
    }
    const keys = [...this.#keys.values()].sort((a, b) => collator.compare(a.name, b.name));
    fill(this.element, this.#rows(keys, { prefix: '', depth: 0, isTicked: this.selection.prefixes.has('') }));
    (this.element.querySelector('button:focus') ?? this.element.querySelector('button')).tabIndex = 0;
  }

  /** Returns the visible rows for the keys in the folder `parent`. Folders come first. */
  #rows(keys, parent) {
    const nextPart = ({ id }) => parent.depth < MAX_DEPTH && PART.exec(id.slice(parent.prefix.length))?.[0];
    const groups = [...Map.groupBy(keys, (key) => nextPart(key) || key)];
    return [
      groups.filter(([, group]) => group.length > 1).map(([part, group]) => this.#folder(part, group, parent, groups.length === 1)),
      groups.filter(([, group]) => group.length === 1).map(([, [key]]) => this.#leaf(key, parent)),
    ];
  }

  #folder(part, keys, parent, isAlone) {
    const prefix = parent.prefix + part;
    const isOpen = this.#open.get(prefix) ?? isAlone;
    const isTicked = parent.isTicked || this.selection.prefixes.has(prefix);
    const onclick = () => {
      this.#open.set(prefix, !isOpen);
      this.#draw();
    };
    const control = h('button', { tabindex: -1, 'data-focus': `${prefix}/`, 'aria-expanded': String(isOpen), onclick },
      h('code.clip', display(fromHex(part))), h('span.muted', count(keys.length), !this.#isComplete && '+'));
    const isMixed = !isTicked && keys.some(({ id }) => this.selection.has(id));
    const box = { name: `folder ${display(fromHex(prefix))}`, isTicked, isMixed, toggle: () => this.selection.toggleFolder(prefix) };
    return [this.#row(control, box, parent), isOpen && this.#rows(keys, { prefix, depth: parent.depth + 1, isTicked })];
  }

  #leaf({ id, key, name, type }, parent) {
    const onclick = () => this.#options.onOpen(key);
    const rest = parent.prefix && id.slice(parent.prefix.length);
    const control = h('button', { tabindex: -1, 'data-focus': id, 'aria-current': String(id === this.#current), title: name, onclick },
      h('code.clip', rest ? display(fromHex(rest)) : name), tag(typeName(type)));
    const isTicked = parent.isTicked || this.selection.ids.has(id);
    return this.#row(control, { name: `key ${name}`, isTicked, toggle: () => this.selection.toggleKey(id) }, parent);
  }

  #row(control, { name, isTicked, isMixed, toggle }, parent) {
    const onchange = () => {
      toggle();
      control.focus();
      this.#draw();
      this.#options.onTick();
    };
    const state = { checked: isTicked, disabled: parent.isTicked };
    const box = h('input', { type: 'checkbox', tabindex: -1, 'aria-label': `Tick ${name}`, onchange, ...state });
    box.indeterminate = isMixed;
    control.style.paddingLeft = `${4 + 14 * parent.depth}px`;
    return h('div.key-row', this.#options.onTick && box, control);
  }

  /** Handles the arrow keys and the space bar. The whole tree is a single tab stop. */
  #navigate(event) {
    const row = event.target.closest('.key-row');
    if (!row) return;
    const next = { ArrowDown: row.nextSibling, ArrowUp: row.previousSibling }[event.key]?.lastChild;
    if (next) {
      this.element.querySelector('[tabindex="0"]').tabIndex = -1;
      next.tabIndex = 0;
      next.focus();
    } else if (event.key === ' ') {
      row.firstChild.click();
    } else if (event.key === { true: 'ArrowLeft', false: 'ArrowRight' }[row.lastChild.ariaExpanded]) {
      row.lastChild.click();
    } else {
      return;
    }
    event.preventDefault();
  }
}
