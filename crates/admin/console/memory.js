// The memory view. It scans keys to find the memory use by type and the largest keys.

import { batch, call, info, may } from './api.js';
import { toHex } from './bytes.js';
import { fill, h, refill } from './dom.js';
import { bytes, count, percent, plural } from './format.js';
import { pairs, sum } from './replies.js';
import { numberColumn, table } from './table.js';
import { card, databasePicker, empty, keyLink, share, stat, tag } from './widgets.js';

export const memory = {
  id: 'memory',
  title: 'Memory',
  summary: 'Memory use by type, and the largest keys.',
  icon: 'M4 4h8v8H4zM6.5 1.5V4M9.5 1.5V4M6.5 12v2.5M9.5 12v2.5M1.5 8H4M12 8h2.5',
  needs: ['info'],
  open,
};

const SAMPLE_KEYS = 2000;
const LARGEST_KEYS = 20;
const TYPE_COLUMNS = [
  { title: 'Type', cell: (row) => tag(row.type) },
  { title: 'Share', kind: 'grow', cell: (row) => share(row.share) },
  numberColumn('Keys', 'keys', count, 'minor'),
  numberColumn('Memory', 'size', bytes),
];
const KEY_COLUMNS = [
  { title: 'Key', kind: 'grow', cell: (row) => keyLink(row.key) },
  { title: 'Type', kind: 'minor', cell: (row) => tag(row.type) },
  numberColumn('Memory', 'size', bytes),
];

/** The totals of a scan. Its size does not depend on the number of keys. */
class MemoryScan {
  cursor = '0';
  done = false;
  scanned = 0;
  skipped = 0;
  types = new Map();
  largest = [];

  async step() {
    const [cursor, keys] = await call('SCAN', this.cursor, 'COUNT', 400);
    const replies = await batch(keys.flatMap((key) => [['TYPE', key], ['MEMORY', 'USAGE', key]]));
    const rows = pairs(replies)
      .map(([type, size], index) => ({ key: keys[index], type: type.status, size }))
      .filter((row) => typeof row.size === 'number');
    for (const { type, size } of rows) {
      const old = this.types.get(type) ?? { keys: 0, size: 0 };
      this.types.set(type, { type, keys: old.keys + 1, size: old.size + size });
    }
    // SCAN can return a key twice.
    const unique = new Map([...this.largest, ...rows].map((row) => [toHex(row.key), row]));
    this.largest = [...unique.values()].sort((a, b) => b.size - a.size).slice(0, LARGEST_KEYS);
    this.scanned += keys.length;
    this.skipped += keys.length - rows.length;
    this.cursor = cursor;
    this.done = cursor === '0';
  }

  describe(total) {
    const sample = `Sample of ${plural(this.scanned, 'key')}${total ? ` (${percent(this.scanned / total)})` : ''}.`;
    const skipped = this.skipped > 0 ? ` ${plural(this.skipped, 'key')} could not be read.` : '';
    return (this.done ? `Full scan of ${plural(this.scanned, 'key')}.` : `${sample} Larger keys may exist.`) + skipped;
  }
}

function open(page) {
  const stats = h('div.stats');
  page.show(stats, may('scan', 'type', 'memory|usage') && analysis(page));
  page.poll(5000, async () => {
    const fields = await info('memory', 'tier');
    refill(stats,
      stat('Used', bytes(fields.used_memory), `peak ${bytes(fields.used_memory_peak)}`),
      stat('Dataset', bytes(fields.used_memory_dataset), `overhead ${bytes(fields.used_memory_overhead)}`),
      stat('Resident', bytes(fields.used_memory_rss), `of ${bytes(fields.total_system_memory)} on the host`),
      stat('Limit', fields.maxmemory > 0 ? bytes(fields.maxmemory) : 'None', fields.maxmemory_policy),
      ...coldStats(fields));
  });
}

/** Describes the values that are compressed or on disk, if there are any. */
function coldStats(fields) {
  const ratio = fields.value_compression_output_bytes / fields.value_compression_input_bytes;
  const packed = stat('Compressed', bytes(fields.packed_bytes),
    `${plural(fields.packed_values, 'value')} at ${percent(ratio || 1)} of their size`);
  const room = fields.tier_can_make_room > 0 ? `of ${bytes(fields.tier_max_bytes)}` : `no room: disk ${fields.tier_status}`;
  const readMs = (fields.tier_read_usec / fields.tier_reads / 1000 || 0).toFixed(2);
  const onDisk = [
    stat('On disk', bytes(fields.tier_live_bytes), plural(fields.tier_values, 'value')),
    stat('Files', bytes(fields.tier_file_bytes), room),
    stat('Disk reads', count(fields.tier_reads), `${readMs} ms each, ${count(fields.tier_read_errors)} failed`),
  ];
  return [...(fields.packed_values > 0 ? [packed] : []), ...(fields.tier_status === 'off' ? [] : onDisk)];
}

function analysis(page) {
  const options = () => ({ sortBy: 'Memory', whenEmpty: empty('No keys to measure') });
  const [types, largest] = [table(TYPE_COLUMNS, options()), table(KEY_COLUMNS, options())];
  const note = h('p.muted');
  const toggle = h('button', { onclick: () => (active ? setActive(null) : start(Infinity)) });
  let active;

  function setActive(scan) {
    active = scan;
    fill(toggle, scan ? 'Stop scan' : 'Scan all keys');
  }

  async function run(scan, limit) {
    const total = may('dbsize') && (await call('DBSIZE'));
    while (!scan.done && scan.scanned < limit) {
      await scan.step();
      if (page.closed || active !== scan) return;
      const rows = [...scan.types.values()];
      types.update(rows.map((row) => ({ ...row, share: row.size / sum(rows, 'size') })));
      largest.update(scan.largest);
      fill(note, scan.describe(total));
    }
  }

  async function start(limit) {
    const scan = new MemoryScan();
    setActive(scan);
    fill(note, 'Scanning…');
    await page.attempt(() => run(scan, limit));
    if (active === scan) setActive(null);
  }

  page.actions(databasePicker(() => start(SAMPLE_KEYS)));
  start(SAMPLE_KEYS);
  return [
    h('div.spread', note, toggle),
    h('div.columns', card('By type', types.element), card('Largest keys', largest.element)),
  ];
}
