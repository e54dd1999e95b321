// The memory view: the figures of a node, and the analysis of the keys.

import { analysis } from './analysis.js';
import { may } from './api.js';
import { h, refill } from './dom.js';
import { bytes, count, percent, plural } from './format.js';
import { stat } from './widgets.js';

export const memory = {
  id: 'memory',
  title: 'Memory',
  summary: 'Memory use by prefix and by type, and the largest keys.',
  icon: 'M4 4h8v8H4zM6.5 1.5V4M9.5 1.5V4M6.5 12v2.5M9.5 12v2.5M1.5 8H4M12 8h2.5',
  needs: ['info'],
  perNode: true,
  open,
};

function open(page) {
  const stats = h('div.stats');
  page.show(page.node && h('h2', `Node ${page.node.name}`), stats,
    may('scan', 'type', 'memory|usage') && [page.node && h('h2', 'Whole cluster'), analysis(page)]);
  page.poll(5000, async () => {
    const fields = await page.target.info('memory', 'tier');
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
