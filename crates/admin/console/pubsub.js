// Pub/Sub: the channels that have subscribers, the messages of one subscription, and a form to publish.

import { fetchMessages, here, may, session } from './api.js';
import { display, escapeFully, toHex, toText, unescape } from './bytes.js';
import { askForm } from './dialog.js';
import { fill, h, setMessage } from './dom.js';
import { bytes, clock, count, plural } from './format.js';
import { callerFor, targetOf } from './keyspace.js';
import { askAll, describeMissing } from './nodes.js';
import { sum } from './replies.js';
import { numberColumn, table } from './table.js';
import { button, buttonColumn, card, empty, searchField, select, status, tag, toast } from './widgets.js';

const FETCH_INTERVAL_MS = 500;
const MAX_MESSAGES = 500;
const MAX_CHANNELS = 200;
const MAX_CHARACTERS = 1024;
const SUBSCRIBE_OPTIONS = [['psubscribe', 'Pattern'], ['subscribe', 'Channel'], ['ssubscribe', 'Shard channel']];
const PUBLISH_OPTIONS = [['publish', 'Channel'], ['spublish', 'Shard channel']];
const LISTINGS = [
  { names: 'channels', counts: 'numsub', command: 'subscribe' },
  { names: 'shardchannels', counts: 'shardnumsub', command: 'ssubscribe' },
];
const maySubscribe = (command) => session.subscribeCommands.includes(command);
const publishOptions = () => PUBLISH_OPTIONS.filter(([command]) => may(command));
const listings = () => LISTINGS.filter(({ names, counts }) => may(`pubsub|${names}`, `pubsub|${counts}`));

export const pubSub = {
  id: 'pubsub',
  title: 'Pub/Sub',
  summary: 'Watch and publish messages.',
  icon: 'M8 8h.1M5.5 5.5a3.5 3.5 0 0 0 0 5M10.5 5.5a3.5 3.5 0 0 1 0 5M3.4 3.4a6.5 6.5 0 0 0 0 9.2M12.6 3.4a6.5 6.5 0 0 1 0 9.2',
  needs: [],
  isOffered: () => [session.subscribeCommands, publishOptions(), listings()].some((allowed) => allowed.length > 0),
  open(page) {
    const feed = new MessageFeed(page);
    page.actions(publishOptions().length > 0 && button('Publish', publish));
    page.show(session.subscribeCommands.length > 0 && feed.elements, listings().length > 0 && channelList(page, feed));
  },
};

/** Returns the text for the start of a string, which is all that the server sends. */
function excerpt({ hex, bytes: length }) {
  const truncated = length > hex.length / 2;
  return { text: display(toText({ hex }, truncated) ?? { hex }, MAX_CHARACTERS), size: truncated && bytes(length) };
}

const showExcerpt = ({ text, size }) => [h('code', text), size && ['… ', tag(`${size} in all`)]];

class MessageFeed {
  #page;
  /** The running subscription: `{id, name, received, skipped}`. */
  #current;
  #rows = [];
  #name = searchField('Channel or pattern, such as news.*');
  #command = select('Subscribe to', SUBSCRIBE_OPTIONS.filter(([command]) => maySubscribe(command)));
  #problem = h('p.notice.bad', { role: 'alert', hidden: true });
  #state = h('span.muted');
  #stopButton = button('Stop', () => this.#stop());
  #list = table([
    { title: 'Time', kind: 'narrow minor', cell: (row) => clock(row.timeMs) },
    { title: 'Channel', kind: 'wrap channel', cell: (row) => showExcerpt(row.channel) },
    { title: 'Message', kind: 'wrap', cell: (row) => showExcerpt(row.payload) },
  ], { limit: MAX_MESSAGES, whenEmpty: empty('No messages', 'Messages appear here while you are subscribed, newest first.') });

  constructor(page) {
    this.#page = page;
    const onsubmit = (event) => {
      event.preventDefault();
      this.#run();
    };
    this.#name.required = true;
    this.#stopButton.hidden = true;
    this.#list.update([]);
    this.#list.element.classList.add('messages');
    this.elements = [
      h('form.key-search', { onsubmit }, this.#name, this.#command, h('button.primary', 'Subscribe')),
      this.#problem,
      card('Messages', this.#list.element, h('div.actions', this.#state, this.#stopButton)),
    ];
  }

  watch(command, channel) {
    this.#command.value = command;
    this.#name.value = escapeFully(channel);
    this.#run();
  }

  /** Subscribes, and shows the messages until the user stops, subscribes again or leaves. */
  async #run() {
    const own = { received: 0, skipped: 0 };
    const isWanted = () => this.#current === own && !this.#page.closed;
    // If this request fails, the server ends the subscription after a while.
    const release = () => own.id && fetchMessages(own.id, true).catch(() => {});
    this.#current = own;
    this.#list.update((this.#rows = []));
    setMessage(this.#problem);
    addEventListener('pagehide', release);
    try {
      const command = this.#command.value;
      // In a pattern, a backslash escapes a wildcard.
      own.name = command === 'psubscribe' ? this.#name.value : unescape(this.#name.value);
      const target = command === 'ssubscribe' || session.hasStandalonePort ? targetOf(own.name) : here;
      own.id = await target.subscribe(command, own.name);
      while (isWanted()) {
        const inbox = await fetchMessages(own.id);
        if (isWanted()) this.#add(inbox);
        if (inbox.ended) throw new Error(`The subscription has ended: ${inbox.ended}.`);
        await new Promise((resolve) => setTimeout(resolve, FETCH_INTERVAL_MS));
      }
    } catch (error) {
      if (isWanted()) this.#stop(error.message);
    }
    removeEventListener('pagehide', release);
    release();
  }

  #add({ messages, skipped }) {
    const own = this.#current;
    own.received += messages.length + skipped;
    own.skipped += skipped;
    const rows = messages.map((one) => ({ timeMs: one.time_ms, channel: excerpt(one.channel), payload: excerpt(one.payload) }));
    this.#rows = [...rows.reverse(), ...this.#rows].slice(0, MAX_MESSAGES);
    this.#list.update(this.#rows);
    this.#stopButton.hidden = false;
    this.#describe(status('good', `Subscribed to ${display(own.name, 40)}`));
  }

  #describe(state) {
    const { received, skipped } = this.#current;
    fill(this.#state, state, ` · ${plural(received, 'message')}`, skipped > 0 && `, ${count(skipped)} too fast to show`);
  }

  #stop(reason) {
    this.#describe(status('neutral', 'Not subscribed'));
    this.#current = undefined;
    this.#stopButton.hidden = true;
    setMessage(this.#problem, reason);
  }
}

function channelList(page, feed) {
  const name = (row) => [h('code', display(row.channel)), row.command === 'ssubscribe' && [' ', tag('shard')]];
  const list = table([
    { title: 'Channel', kind: 'wrap', cell: name },
    numberColumn('Subscribers', 'subscribers', count),
    buttonColumn(({ id, command, channel }) => maySubscribe(command) && button('Watch', () => feed.watch(command, channel), { id })),
  ], { sortBy: 'Subscribers', whenEmpty: empty('No channels', 'Subscriptions to patterns are not listed.') });
  const [filter, note] = [searchField('Filter channels'), h('p.footnote', { hidden: true })];
  filter.addEventListener('change', () => page.refresh());
  page.poll(5000, async () => {
    const ask = (target) => loadChannels(target, `*${filter.value}*`);
    const answers = session.nodes.length > 0 ? await askAll(session.nodes, ask) : [await ask(here)];
    const groups = Map.groupBy(answers.flatMap(({ rows = [] }) => rows), (row) => row.id);
    list.update([...groups.values()].map((rows) => ({ ...rows[0], subscribers: subscribersOf(rows) })));
    const limit = answers.some(({ isPartial }) => isPartial) ? 'There are more channels and subscribers. Use the filter. ' : '';
    setMessage(note, limit + describeMissing(answers));
  });
  return card('Channels with subscribers', [list.element, note], filter);
}

/** Combines the counts of the nodes. A client of the standalone port is subscribed on every primary, but must count once. */
const subscribersOf = (rows) =>
  (session.hasStandalonePort ? Math.max(...rows.map((row) => row.subscribers)) : sum(rows, 'subscribers'));

/** Returns the channels of one node. */
async function loadChannels(target, pattern) {
  const result = { rows: [], isPartial: false };
  for (const { names, counts, command } of listings()) {
    const channels = await target.call('PUBSUB', names, pattern);
    const replies = await target.batch(channels.slice(0, MAX_CHANNELS).map((name) => ['PUBSUB', counts, name]), { db: 0 });
    const found = replies.filter(Array.isArray);
    result.rows.push(...found.map(([channel, subscribers]) => ({ id: command + toHex(channel), command, channel, subscribers })));
    result.isPartial ||= found.length < channels.length;
  }
  return result;
}

function publish() {
  const fields = [{ label: 'Channel' }, { label: 'Kind', options: publishOptions() }, { label: 'Message', rows: 5, optional: true }];
  async function submit([channel, command, message]) {
    await (command === 'spublish' ? callerFor(channel, 0)(command, channel, message) : here.call(command, channel, message));
    toast('Message published.');
  }
  return askForm({ title: 'Publish a message', fields, verb: 'Publish', submit });
}
