// The samples of each node's load, and the charts of one node or of the whole cluster.

import { loadHistory } from './api.js';
import { byteAxis, Chart, logarithmicAxis } from './chart.js';
import { bytes, compact, micros } from './format.js';
import { sum } from './replies.js';

export const INTERVAL_MS = 5000;
const MAX_SAMPLES = 720;
/** `{samples, loadedMs}` by node id. It keeps the samples that a node loses when it restarts or fails. */
const histories = new Map();

const line = (field, label, color = 'color-0') => ({ field, label, color });
const chart = (title, format, axis, ...series) => new Chart({ title, format, axis, series, maxStepMs: 2 * INTERVAL_MS });
const PERCENTILES = [line('p50_us', 'p50'), line('p99_us', 'p99', 'color-1'), line('p999_us', 'p99.9', 'color-2')];

export const nodeCharts = () => [
  chart('Throughput', compact, undefined, line('ops_per_sec', 'commands/s')),
  chart('Latency', micros, logarithmicAxis, ...PERCENTILES),
  chart('Memory', bytes, byteAxis, line('used_memory', 'used')),
  chart('Clients', compact, undefined, line('clients', 'connected')),
];

export const clusterCharts = () => [
  chart('Total throughput', compact, undefined, line('ops_per_sec', 'commands/s on the primaries')),
  chart('Slowest primary', micros, logarithmicAxis, ...PERCENTILES),
  chart('Total memory', bytes, byteAxis, line('used_memory', 'all nodes'), line('primary_memory', 'primaries', 'color-1')),
  chart('Total clients', compact, undefined, line('clients', 'connected')),
];

/** Returns the known samples of the node with this id, or without an id those of a single server. */
export const samplesOf = (id) => histories.get(id)?.samples ?? [];

/** Fetches the samples that are new since the last call. */
export async function updateSamples(id) {
  const loadedMs = Date.now();
  const missing = Math.ceil(Math.abs(loadedMs - (histories.get(id)?.loadedMs ?? 0)) / INTERVAL_MS) + 1;
  const { samples } = await loadHistory({ ...(id && { node: id }), last: Math.min(missing, MAX_SAMPLES) });
  const earlier = samplesOf(id).filter((sample) => sample.time_ms < (samples[0]?.time_ms ?? Infinity));
  histories.set(id, { samples: [...earlier, ...samples].slice(-MAX_SAMPLES), loadedMs });
}

/** Adds up the samples of all nodes. The result ends at the latest time that all of `liveIds` have reported. */
export function clusterSamples(liveIds) {
  const endMs = Math.min(...liveIds.map((id) => samplesOf(id).at(-1)?.time_ms ?? Infinity));
  const all = [...histories.keys()].filter(Boolean).flatMap(samplesOf).filter((sample) => sample.time_ms <= endMs);
  return [...Map.groupBy(all, (sample) => sample.time_ms).values()].map(total).sort((a, b) => a.time_ms - b.time_ms);
}

function total(samples) {
  // A replica counts the writes of its primary again.
  const primaries = samples.filter((sample) => !sample.is_replica);
  const highest = ({ field }) => [field, Math.max(0, ...primaries.map((sample) => sample[field])) || null];
  return {
    time_ms: samples[0].time_ms,
    ops_per_sec: sum(primaries, 'ops_per_sec'),
    used_memory: sum(samples, 'used_memory'),
    primary_memory: sum(primaries, 'used_memory'),
    clients: sum(samples, 'clients'),
    ...Object.fromEntries(PERCENTILES.map(highest)),
  };
}
