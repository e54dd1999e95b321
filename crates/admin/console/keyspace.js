// Finds the keys, wherever they are: on this server, behind the standalone port, or on the primaries of a cluster.

import { firstOrThrow, here, inCluster, isReplica, may, session, Target } from './api.js';
import { toBytes } from './bytes.js';
import { loadNodes, SLOTS } from './nodes.js';

const standalonePort = new Target({ wholeCluster: true });
const owners = () => session.nodes.filter((node) => node.ranges.length > 0);
const reachesCluster = () => session.hasStandalonePort || owners().length > 0;

/** Returns true if the user may run these commands, and they do not end up on a replica. */
export const mayWrite = (...names) => may(...names) && (reachesCluster() || !isReplica());
/** Says which keys the console reaches. The text follows a number of keys. */
export const keysPlace = () => (reachesCluster() ? ' in the cluster' : inCluster() ? ' on this node' : '');

/** Returns the target for a command that any primary runs for all keys, such as FT.CREATE. */
export function anyPrimary() {
  if (session.hasStandalonePort) return standalonePort;
  const running = owners().filter((node) => !node.flags.includes('fail'));
  return (running.find((node) => node.self) ?? running[0])?.target ?? here;
}

function slotOf(key) {
  const bytes = toBytes(key);
  const open = bytes.indexOf(0x7b);
  const close = open < 0 ? -1 : bytes.indexOf(0x7d, open);
  let crc = 0;
  for (const byte of close > open + 1 ? bytes.subarray(open + 1, close) : bytes) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit += 1) crc = ((crc << 1) ^ (crc & 0x8000 ? 0x1021 : 0)) & 0xffff;
  }
  return crc % SLOTS;
}

/** Returns the target that serves a key or a shard channel. */
export function targetOf(key) {
  if (session.hasStandalonePort) return standalonePort;
  const slot = slotOf(key);
  return owners().find((node) => node.ranges.some(([first, last]) => first <= slot && slot <= last))?.target ?? here;
}

/** Runs a command on the owner of `key`, and returns its reply, which may be an error. */
export async function runOnKey(key, command, db = session.db) {
  const run = async () => (await targetOf(key).pipeline([command], { db }))[0];
  const reply = await run();
  if (!reply?.error?.startsWith('MOVED') || session.nodes.length === 0) return reply;
  await loadNodes();
  return run();
}

/** Runs independent commands on the owner of `key`. */
export const batchOnKey = (key, commands) => targetOf(key).batch(commands);

/** Returns a function that runs a command for `key` in the database that is selected now. It throws an error reply. */
export function callerFor(key, db = session.db) {
  return async (...command) => firstOrThrow([await runOnKey(key, command, db)]);
}

/** One pass of SCAN over the selected database. It asks the primaries in turn, so that a partial scan covers all shards. */
export class KeyScan {
  db = session.db;
  /** The names of the failed primaries, whose keys are left out. */
  missed = owners().filter((node) => node.flags.includes('fail')).map((node) => node.name);
  #parts;

  constructor() {
    const running = owners().filter((node) => !node.flags.includes('fail')).map((node) => node.target);
    this.#parts = (running.length > 0 ? running : [anyPrimary()]).map((target) => ({ target, cursor: '0' }));
  }

  get done() {
    return this.#parts.length === 0;
  }

  /** Returns the number of keys. Must be called before the first step. */
  async count() {
    const sizes = await Promise.all(this.#parts.map(({ target }) => target.pipeline([['DBSIZE']], { db: this.db })));
    return sizes.reduce((total, replies) => total + firstOrThrow(replies), 0);
  }

  /** Returns `{key, replies}` for the next wanted keys, with the replies to `commands(key)`. A failed step can be repeated. */
  async step(options, commands, isWanted = () => true) {
    const [{ target, cursor }, ...others] = this.#parts;
    const [next, all] = firstOrThrow(await target.pipeline([['SCAN', cursor, ...options]], { db: this.db }));
    const keys = all.filter(isWanted);
    const replies = await target.batch(keys.flatMap(commands), { db: this.db });
    this.#parts = next === '0' ? others : [...others, { target, cursor: next }];
    const each = replies.length / keys.length;
    return keys.map((key, index) => ({ key, replies: replies.slice(each * index, each * (index + 1)) }));
  }
}
