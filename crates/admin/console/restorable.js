// The times that the backups and the log archive can restore.

import { here } from './api.js';
import { fill, h } from './dom.js';
import { duration } from './format.js';
import { toObject } from './replies.js';
import { table } from './table.js';
import { button, card, empty, status } from './widgets.js';

const time = (ms) => h('code', new Date(ms).toISOString());
const COLUMNS = [
  { title: 'Period', cell: (row) => (row.isGap ? status('warn', 'Gap') : status('good', 'Restorable')) },
  { title: 'From (UTC)', kind: 'wrap', cell: (row) => time(row.fromMs) },
  { title: 'Until (UTC)', kind: 'wrap', cell: (row) => time(row.untilMs) },
  { title: 'Length', kind: 'number minor', cell: (row) => duration((row.untilMs - row.fromMs) / 1000) },
];

/** Returns the card. `update` lists the whole archive, so it must not be called periodically. */
export function restorableTimes() {
  const body = h('div', empty('Loading…'));
  const list = table(COLUMNS);
  const hint = h('p.footnote', 'To go back to one of these times, run “holdfast restore DESTINATION --until TIME”.');

  async function update() {
    try {
      const backups = (await here.call('HF.BACKUP', 'LIST', 'WITHTIMES')).map(toObject);
      const rows = timeline(backups.flatMap((backup) => backup['restorable-ms'] ?? []));
      list.update(rows);
      fill(body, rows.length > 0 ? [list.element, hint]
        : empty('Only the times of the backups', 'With backup-log-interval, any time after the next backup can be restored.'));
    } catch (error) {
      fill(body, empty('The archive could not be listed', `${error.message} Try “holdfast backup list DESTINATION”.`));
    }
  }

  return { element: card('Times that can be restored', body, button('Refresh', update)), update };
}

/** Joins the periods that touch, and adds the gaps between the others. The newest comes first. */
function timeline(periods) {
  const rows = [];
  for (const [fromMs, untilMs] of periods.sort(([a], [b]) => a - b)) {
    const last = rows.at(-1);
    if (!last) rows.push({ fromMs, untilMs });
    else if (fromMs <= last.untilMs) last.untilMs = Math.max(last.untilMs, untilMs);
    else rows.push({ fromMs: last.untilMs, untilMs: fromMs, isGap: true }, { fromMs, untilMs });
  }
  return rows.reverse();
}
