// A sortable table that keeps its order and the keyboard focus when its rows change.

import { fill, h, refill } from './dom.js';
import { count } from './format.js';

/** Defines a sortable column that shows one numeric field of each row. */
export function numberColumn(title, field, format, kind) {
  return { title, cell: (row) => format(row[field]), order: (row) => +row[field], kind: `number ${kind ?? ''}` };
}

/**
 * Creates a table. A column is `{title, cell(row), order(row), kind}`, and is sortable if it has `order`.
 * The kind lists CSS classes: `number`, `grow` (truncated), `wrap`, and `minor` or `detail` (hidden if space is short).
 */
export function table(columns, { sortBy, limit = 200, whenEmpty } = {}) {
  let rows = [];
  let sorted = columns.find((column) => column.title === sortBy);
  let descending = true;
  const headers = columns.map((column) => h('th', { scope: 'col', class: column.kind },
    column.order ? h('button', { onclick: () => sort(column) }, column.title) : column.title));
  const body = h('tbody');
  const grid = h('table', { hidden: true }, h('thead', h('tr', headers)), body);
  const footer = h('div');

  function sort(column) {
    descending = column !== sorted || !descending;
    sorted = column;
    draw(fill);
  }

  function draw(replace) {
    if (sorted) rows.sort((a, b) => (sorted.order(a) - sorted.order(b)) * (descending ? -1 : 1));
    const direction = descending ? 'descending' : 'ascending';
    headers.forEach((header, index) => (header.ariaSort = columns[index] === sorted ? direction : null));
    const cells = (row) => columns.map((column) => h('td', { class: column.kind }, column.cell(row)));
    replace(body, rows.slice(0, limit).map((row) => h('tr', cells(row))));
    grid.hidden = rows.length === 0;
    const note = rows.length > limit && h('p.footnote', `Showing ${count(limit)} of ${count(rows.length)}`);
    fill(footer, grid.hidden ? whenEmpty : note);
  }

  function update(newRows) {
    rows = [...newRows];
    draw(refill);
  }

  return { element: h('div.table', grid, footer), update };
}
