// The fields of a stream entry, as a cell of a table.

import { display } from './bytes.js';
import { h } from './dom.js';
import { plural } from './format.js';
import { pairs } from './replies.js';

const MAX_FIELDS = 50;
const MAX_NAME_CHARACTERS = 100;
const MAX_VALUE_CHARACTERS = 500;

export class FieldList {
  #shown;
  #hidden;

  /** Takes names and values in turn. */
  constructor(flat) {
    this.#shown = pairs(flat.slice(0, 2 * MAX_FIELDS))
      .map(([name, value]) => [display(name, MAX_NAME_CHARACTERS), display(value, MAX_VALUE_CHARACTERS)]);
    this.#hidden = flat.length / 2 - this.#shown.length;
  }

  toString() {
    return this.#shown.map(([name, value]) => `${name}: ${value}`).join(', ');
  }

  render() {
    return [
      h('dl.fields', this.#shown.map(([name, value]) => [h('dt', h('code', name)), h('dd', h('code', value))])),
      this.#hidden > 0 && h('p.muted', `and ${plural(this.#hidden, 'more field')}`),
    ];
  }
}
