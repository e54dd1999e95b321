// Everything around the views: navigation, connection state, theme and keyboard shortcuts.

import { here, inCluster, isReplica, loadSession, logOut, may, session } from './api.js';
import { backups } from './backups.js';
import { clients } from './clients.js';
import { inform } from './dialog.js';
import { fill, h } from './dom.js';
import { events } from './events.js';
import { hotKeys } from './hotkeys.js';
import { indexes } from './indexes.js';
import { keys } from './keys.js';
import { memory } from './memory.js';
import { loadNodes } from './nodes.js';
import { overview } from './overview.js';
import { Page } from './page.js';
import { pubSub } from './pubsub.js';
import { serviceLine } from './service.js';
import { slowLog } from './slowlog.js';
import { tasks } from './tasks.js';
import { terminal } from './terminal.js';
import { topology } from './topology.js';
import { transactions } from './transactions.js';
import { users } from './users.js';
import { brand, button, facts, icon } from './widgets.js';

const VIEWS = [
  overview, topology, keys, indexes, terminal, memory, hotKeys, slowLog, clients, pubSub, transactions, tasks, events,
  backups, users,
];
const SHORTCUTS = 9;
const HEARTBEAT_MS = 5000;
const THEME_KEY = 'holdfast-theme';

/** Shows the console. Returns a function that stops its timers and listeners. */
export async function showShell(app) {
  const controller = new AbortController();
  const service = serviceLine(controller.signal);
  // During an outage, the first commands may wait until they time out.
  fill(app, h('main.centered', service));
  await heartbeat();
  const options = { signal: controller.signal };
  const views = VIEWS.filter((view) => may(...view.needs) && (view.isOffered?.() ?? true));
  const links = views.map((view, index) =>
    h('a', { href: `#${view.id}` }, icon(view.icon), view.title,
      index < SHORTCUTS && h('kbd', { 'aria-hidden': 'true' }, index + 1)));
  const node = h('p.node.muted', describeNode());
  const content = h('div');
  let page;

  function route() {
    const [id, query] = location.hash.slice(1).split('?');
    const index = Math.max(0, views.findIndex((view) => view.id === id));
    closePage();
    page = new Page(views[index], new URLSearchParams(query));
    document.title = `${views[index].title} · ${location.host} · Holdfast`;
    links.forEach((link, at) => link.setAttribute('aria-current', at === index ? 'page' : 'false'));
    fill(content, page.element);
    scrollTo(0, 0);
    page.heading.focus();
    views[index].open(page);
  }

  function closePage() {
    page?.close();
    document.querySelector('dialog')?.close();
  }

  const sidebar = h('header.sidebar', brand(), node, h('nav', { 'aria-label': 'Views' }, links), account(views));
  fill(app, h('div.shell', sidebar, h('main', service, content)));
  addEventListener('hashchange', route, options);
  addEventListener('keydown', (event) => shortcut(event, views), options);
  const timer = setInterval(() => document.hidden || heartbeat().then(() => fill(node, describeNode())), HEARTBEAT_MS);
  route();
  return () => {
    clearInterval(timer);
    controller.abort();
    closePage();
  };
}

async function heartbeat() {
  try {
    if (may('info')) session.server = await here.info('server', 'replication', 'cluster', 'keyspace');
    else await loadSession();
    if (inCluster() && may('cluster|nodes')) await loadNodes();
  } catch {
    // The first line of the page reports a lost connection, and the open view reports other errors.
  }
}

function describeNode() {
  const { role, tcp_port: port } = session.server;
  return role && `${isReplica() ? 'Replica' : 'Primary'}${inCluster() ? ' in cluster' : ''} · port ${port}`;
}

function account(views) {
  const tool = (label, path, action) => button(icon(path), action, { kind: 'quiet', label });
  const leave = () => logOut().then(() => location.reload());
  return h('div.account',
    h('span.user.clip', { title: `Logged in as ${session.user}` }, session.user),
    tool('Keyboard shortcuts', 'M1.5 4h13v8h-13zM5 9.5h6M4.5 6.5h.1M8 6.5h.1M11.5 6.5h.1', () => help(views)),
    tool('Switch theme', 'M13.5 9.5A5.7 5.7 0 1 1 6.5 2.5a5 5 0 0 0 7 7z', switchTheme),
    session.canLogOut && tool('Log out', 'M6 2.5H2.5v11H6M6.5 8H14M11 5l3 3-3 3', leave));
}

function shortcut(event, views) {
  if (event.ctrlKey || event.metaKey || event.altKey || event.defaultPrevented) return;
  if (document.querySelector('dialog')) return;
  if (event.target.matches('input, textarea, select')) {
    if (event.key === 'Escape') event.target.blur();
    return;
  }
  const view = views[event.key - 1];
  if (view) location.hash = view.id;
  else if (event.key === '/') document.querySelector('main :is(input, textarea)')?.focus();
  else if (event.key === '?') help(views);
  else return;
  event.preventDefault();
}

function help(views) {
  return inform('Keyboard shortcuts', facts([
    ['Open a view', h('kbd', `1–${Math.min(SHORTCUTS, views.length)}`)],
    ['Go to the search or command field', h('kbd', '/')],
    ['Leave a field or close a dialog', h('kbd', 'Esc')],
    ['Read the values of a chart', h('kbd', '← →')],
    ['Move through keys, completions or history', h('kbd', '↑ ↓')],
    ['Tick a key or a folder', h('kbd', 'Space')],
    ['Complete a command', h('kbd', 'Tab')],
    ['Show this list', h('kbd', '?')],
  ]));
}

/** Applies the saved theme. Without one, the page follows the system's theme. */
export function restoreTheme() {
  try {
    document.documentElement.style.colorScheme = localStorage.getItem(THEME_KEY) ?? '';
  } catch {
    // The browser blocks local storage.
  }
}

function switchTheme() {
  const { style } = document.documentElement;
  const system = matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light';
  const next = (style.colorScheme || system) === 'dark' ? 'light' : 'dark';
  style.colorScheme = next === system ? '' : next;
  localStorage.setItem(THEME_KEY, style.colorScheme);
}
