// The first line of every page: whether clients are being served.

import { connection, inCluster, isReplica, loadStatus } from './api.js';
import { h, refill } from './dom.js';
import { clock, count } from './format.js';
import { nameOf } from './nodes.js';
import { status } from './widgets.js';

const REFRESH_MS = 2000;
const MAX_REASONS = 3;
const MAX_NAMES = 3;
const STATES = {
  serving: ['good', 'Serving clients'],
  degraded: ['warn', 'Serving clients, but degraded'],
  no_writes: ['bad', 'Outage: writes are not served'],
  partly_down: ['bad', 'Outage: some keys are not served'],
  down: ['bad', 'Outage: clients are not served'],
};

/** Returns the line, which updates itself until `signal` is aborted. */
export function serviceLine(signal) {
  const element = h('div.service.notice.neutral', { role: 'status' }, 'Checking whether clients are served…');
  let lastAnswerMs = Date.now();

  function show(tone, headline, reasons) {
    element.className = `service notice ${tone}`;
    refill(element, status(tone, headline), reasons.map((text) => h('p', text)));
  }

  async function update() {
    try {
      const { state, problems } = await loadStatus();
      const onlyReads = state === 'serving' && isReplica() && !inCluster();
      show(...(onlyReads ? ['good', 'Serving reads, as a replica'] : STATES[state]), describe(problems));
    } catch (error) {
      const silence = `The server has not answered since ${clock(lastAnswerMs)}. Reconnecting…`;
      show('bad', 'Unknown whether clients are served', [error.status === 0 ? silence : error.message]);
      element.classList.add('offline');
    }
  }

  // A hidden tab asks too, so that it does not show an old state when the user returns to it.
  const tick = () => signal.aborted || update().then(() => setTimeout(tick, REFRESH_MS));
  connection.addEventListener('online', () => (lastAnswerMs = Date.now()), { signal });
  tick();
  return element;
}

const abridged = (items, limit) =>
  (items.length > limit ? [...items.slice(0, limit), `and ${count(items.length - limit)} more`] : items);

/** Returns one line for each reason, with the nodes that give it. */
function describe(problems) {
  return abridged([...Map.groupBy(problems, ({ reason }) => reason)].map(([reason, group]) => {
    const names = group.filter(({ node }) => node).map(({ node }) => nameOf(node));
    return names.length > 0 ? `${abridged(names, MAX_NAMES).join(', ')}: ${reason}` : reason;
  }), MAX_REASONS);
}
