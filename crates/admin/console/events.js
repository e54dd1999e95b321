// The history of the cluster, as one node has seen it. Another node supplies the time before that node started.

import { inCluster, session } from './api.js';
import { dateTime } from './format.js';
import { askAll, nameOf } from './nodes.js';
import { table } from './table.js';
import { card, empty, searchField } from './widgets.js';

export const events = {
  id: 'events',
  title: 'Events',
  summary: 'Failures, failovers and other changes of the cluster.',
  icon: 'M3 2v12M3 4h10M3 8h7M3 12h9',
  needs: ['cluster|events'],
  isOffered: inCluster,
  perNode: true,
  open(page) {
    const list = table([
      { title: 'Time', kind: 'narrow', cell: (event) => dateTime(event.time_ms / 1000) },
      { title: 'Event', kind: 'wrap', cell: (event) => event.description },
      page.node && { title: 'Seen by', kind: 'narrow minor', cell: (event) => nameOf(event.node.id) },
    ].filter(Boolean), { limit: 2000, whenEmpty: empty('No event matches') });
    let [own, others, hasOthers] = [[], [], false];
    const startMs = (log) => log[0]?.time_ms ?? Infinity;
    function draw() {
      const all = [...others.filter((event) => event.time_ms < startMs(own)), ...own].reverse();
      list.update(all.filter(({ description }) => description.toLowerCase().includes(filter.value.toLowerCase())));
    }
    const filter = searchField('Filter events', draw);
    page.show(card('Newest first', list.element, filter));
    page.poll(2000, async () => {
      const before = startMs(own);
      own = await loadEvents(page.target, page.node);
      // A node that has just started may not reach the others yet.
      if (page.node && (startMs(own) !== before || !hasOthers)) {
        const answers = await askAll(session.nodes, async (target, node) => ({ log: await loadEvents(target, node) }));
        hasOthers = answers.filter(({ log }) => log).length > 1;
        [others] = answers.map(({ log = [] }) => log).sort((a, b) => startMs(a) - startMs(b));
      }
      draw();
    });
  },
};

async function loadEvents(target, node) {
  return JSON.parse(await target.call('CLUSTER', 'EVENTS')).map((event) => ({ ...event, node }));
}
