// The client of the admin API. No other module sends requests.

import { explain, isError, parseInfo } from './replies.js';

const TIMEOUT_MS = 40_000;
const POLL_TIMEOUT_MS = 12_000;
const MAX_BATCH_COMMANDS = 900;
const MAX_BATCH_CHARACTERS = 200_000;

/** Emits `online` and `expired`. */
export const connection = new EventTarget();
/** The user, the selected database, and the latest INFO fields and cluster nodes, which all views share. */
export const session = { user: '', canLogOut: false, commands: new Set(), db: 0, server: {}, nodes: [] };

/** A failed request. The status is 0 if the server did not answer. */
class RequestError extends Error {
  constructor(message, status) {
    super(message);
    this.status = status;
  }
}

async function request(path, body, timeoutMs = TIMEOUT_MS) {
  const response = await fetch(`api/${path}`, {
    method: body ? 'POST' : 'GET',
    headers: { 'X-Holdfast-Console': '1', 'Content-Type': 'application/json' },
    body: body && JSON.stringify(body),
    // The end of a subscription must reach the server even if the page is being closed.
    keepalive: body?.stop,
    signal: AbortSignal.timeout(timeoutMs),
  }).catch(() => {
    throw new RequestError('The server did not answer.', 0);
  });
  connection.dispatchEvent(new Event(response.status === 401 ? 'expired' : 'online'));
  const result = await response.json().catch(() => null);
  if (!response.ok) throw new RequestError(result?.error ?? `HTTP status ${response.status}`, response.status);
  if (!result) throw new RequestError('The answer of the server is incomplete.', 0);
  return result;
}

export const logIn = (user, password) => request('login', { user, password });
export const logOut = () => request('logout', {});
export const loadStatus = () => request('status', undefined, POLL_TIMEOUT_MS);
export const loadHistory = (query) => request(`history?${new URLSearchParams(query)}`, undefined, POLL_TIMEOUT_MS);
export const fetchMessages = (id, stop = false) => request('messages', { id, stop });

export async function loadSession() {
  const reply = await request('session', undefined, POLL_TIMEOUT_MS);
  const { user, can_log_out: canLogOut, commands, has_standalone_port: hasStandalonePort, databases } = reply;
  Object.assign(session, { user, canLogOut, commands: new Set(commands), hasStandalonePort, databases });
  session.subscribeCommands = reply.subscribe_commands;
}

/** Returns true if the user may run all these commands. A subcommand is written as `config|get`. */
export const may = (...names) => names.every((name) => session.commands.has(name));
export const inCluster = () => session.server.cluster_enabled === '1';
export const isReplica = () => session.server.role === 'slave';

/** Returns the first reply. Throws if it is an error. */
export function firstOrThrow([reply]) {
  if (isError(reply)) throw new Error(explain(reply.error) ?? reply.error);
  return reply;
}

/** A place that runs commands: this node, the node with the id `node`, or the standalone port (`wholeCluster`). */
export class Target {
  constructor({ node, wholeCluster = false } = {}) {
    this.node = node;
    this.wholeCluster = wholeCluster;
  }

  /** Runs commands on one new connection. Error replies are returned, not thrown. */
  async pipeline(commands, { db = session.db, timeoutMs } = {}) {
    // Without READONLY, a cluster replica redirects reads of its own keys.
    const onReplica = this.node ? session.nodes.some(({ id, replica }) => id === this.node && replica) : isReplica();
    const setup = !this.wholeCluster && inCluster() && onReplica && may('readonly') ? [['READONLY']] : [];
    const encode = (argument) => (typeof argument === 'number' ? String(argument) : argument);
    const encoded = [...setup, ...commands].map((command) => command.map(encode));
    const body = { db, node: this.node, whole_cluster: this.wholeCluster, commands: encoded };
    return (await request('commands', body, timeoutMs)).replies.slice(setup.length);
  }

  /** Runs independent commands in as many requests as the API's limits require. An oversized command gets an error. */
  async batch(commands, options) {
    const parts = [];
    for (const command of commands) {
      const size = JSON.stringify(command).length;
      const last = parts.at(-1);
      const fits = last && last.size + size <= MAX_BATCH_CHARACTERS && last.commands.length < MAX_BATCH_COMMANDS;
      if (!fits) parts.push({ size: 0, commands: [] });
      parts.at(-1).commands.push(command);
      parts.at(-1).size += size;
    }
    const replies = [];
    for (const part of parts) {
      if (part.size > MAX_BATCH_CHARACTERS) replies.push({ error: 'The command is too large.' });
      else replies.push(...(await this.pipeline(part.commands, options)));
    }
    return replies;
  }

  /** Runs one command that does not depend on the selected database. Throws if the reply is an error. */
  async call(...command) {
    return firstOrThrow(await this.pipeline([command], { db: 0 }));
  }

  /** Runs a command such as SUBSCRIBE on a lasting connection. Returns the id for `fetchMessages`. */
  async subscribe(...command) {
    return (await request('subscribe', { node: this.node, whole_cluster: this.wholeCluster, command })).id;
  }

  /** Returns the fields of the given INFO sections. */
  async info(...sections) {
    const replies = await this.pipeline([['INFO', ...sections]], { db: 0, timeoutMs: POLL_TIMEOUT_MS });
    return parseInfo(firstOrThrow(replies));
  }
}

/** The node that serves the console. */
export const here = new Target();
