// The command field, with history, completion and syntax hints. It only suggests commands that the user may run.

import { here, may, session } from './api.js';
import { fill, h } from './dom.js';
import { pairs, toObject } from './replies.js';
import { redact } from './secrets.js';

const MAX_SUGGESTIONS = 8;
const MAX_HISTORY = 200;
const KEY_HINT = 'Tab completes · ↑ ↓ history · Shift+Enter adds a line · Ctrl+L clears';
// The history is never stored, because commands can contain private data.
const history = [];
/** COMMAND DOCS entries by name, such as `get` and `config|get`. */
const docs = new Map();

function addDocs(reply) {
  for (const [name, fields] of pairs(reply)) {
    docs.set(name, toObject(fields));
    addDocs(docs.get(name).subcommands ?? []);
  }
}

const argumentsOf = (parent) => (parent?.arguments ?? []).map(toObject);
const tokens = (parent) => argumentsOf(parent).flatMap((child) => [child.token, ...tokens(child)]).filter(Boolean);
const commandName = ([first, second]) => [`${first}|${second}`, first].find((name) => may(name));

function syntax(argument) {
  const flags = (argument.flags ?? []).map((flag) => flag.status ?? flag);
  const nested = argumentsOf(argument).map(syntax).join(argument.type === 'oneof' ? ' | ' : ' ');
  const value = argument.type !== 'pure-token' && (nested || argument.name);
  const text = [argument.token, value, flags.includes('multiple') && '…'].filter(Boolean).join(' ');
  if (flags.includes('optional')) return `[${text}]`;
  return argument.type === 'oneof' ? `(${text})` : text;
}

/** Returns `[word, summary]` pairs that complete the last of the lowercase words. */
function suggest(words) {
  const prefix = words.at(-1);
  const names = [...session.commands].map((name) => name.split('|'));
  let candidates = [];
  if (words.length === 1 && prefix) candidates = names.map(([name]) => name);
  if (words.length === 2) candidates = names.filter(([name, sub]) => sub && name === words[0]).map(([, sub]) => sub);
  if (words.length > 2 && prefix) candidates = tokens(docs.get(commandName(words))).map((word) => word.toLowerCase());
  return [...new Set(candidates)]
    .filter((word) => word.startsWith(prefix))
    .sort()
    .slice(0, MAX_SUGGESTIONS)
    .map((word) => [word.toUpperCase(), docs.get(words.with(-1, word).join('|'))?.summary]);
}

function hint(words) {
  const name = commandName(words);
  if (!docs.has(name)) return KEY_HINT;
  const usage = [name.replace('|', ' ').toUpperCase(), ...argumentsOf(docs.get(name)).map(syntax)];
  return [h('code', usage.join(' ')), h('p', docs.get(name).summary)];
}

export class CommandField {
  #submit;
  #suggestions = [];
  #chosen = -1;
  #historyIndex = history.length;
  #draft = '';
  list = h('ul.suggestions', { id: 'suggestions', role: 'listbox', 'aria-label': 'Completions' });
  hint = h('div.footnote', { id: 'syntax' }, KEY_HINT);
  input = h('textarea', {
    rows: 1,
    spellcheck: 'false',
    autocapitalize: 'off',
    placeholder: 'Type a command',
    'aria-label': 'Command',
    'aria-autocomplete': 'list',
    'aria-controls': 'suggestions',
    'aria-describedby': 'syntax',
    oninput: () => this.#update(true),
    onblur: () => this.#offer([]),
    onkeydown: (event) => !event.isComposing && this.#press(event) && event.preventDefault(),
  });

  constructor(submit) {
    this.#submit = submit;
  }

  async loadDocs() {
    if (docs.size > 0 || !may('command|docs')) return;
    addDocs(await here.call('COMMAND', 'DOCS'));
    if (this.#chosen < 0) this.#update(this.#suggestions.length > 0);
  }

  #set(text, complete = false) {
    this.input.value = text;
    this.#update(complete);
  }

  #update(complete) {
    const lines = this.input.value.split('\n');
    const words = lines.at(-1).trimStart().toLowerCase().split(/\s+/);
    this.input.rows = Math.min(lines.length, 8);
    fill(this.hint, hint(words));
    this.#offer(complete && this.input.selectionStart === this.input.value.length ? suggest(words) : []);
  }

  #offer(suggestions, chosen = -1) {
    this.#suggestions = suggestions;
    this.#chosen = chosen;
    fill(this.list, suggestions.map(([word, summary], index) => h('li', {
      id: `suggestion-${index}`,
      role: 'option',
      'aria-selected': String(index === chosen),
      onmousedown: (event) => event.preventDefault(),
      onclick: () => this.#accept(index),
    }, h('code', word), h('span.muted.clip', summary))));
    this.input.setAttribute('aria-activedescendant', chosen < 0 ? '' : `suggestion-${chosen}`);
  }

  #accept(index) {
    this.#set(this.input.value.replace(/\S*$/, () => `${this.#suggestions[index][0]} `), true);
  }

  /** Handles a key. Returns false if the browser should handle it. */
  #press({ key, shiftKey }) {
    const { length } = this.#suggestions;
    const step = { ArrowUp: -1, ArrowDown: 1 }[key];
    if (shiftKey) return false;
    if (key === 'Enter' && this.#chosen < 0) this.#send();
    else if (length === 0) return Boolean(step) && this.#recall(step);
    else if (key === 'Tab' || key === 'Enter') this.#accept(Math.max(0, this.#chosen));
    else if (key === 'Escape') this.#offer([]);
    else if (step) this.#offer(this.#suggestions, (Math.max(-1, this.#chosen + step) + length) % length);
    else return false;
    return true;
  }

  #recall(step) {
    const { value, selectionStart } = this.input;
    const ahead = step < 0 ? value.slice(0, selectionStart) : value.slice(selectionStart);
    if (ahead.includes('\n')) return false;
    if (this.#historyIndex === history.length) this.#draft = value;
    this.#historyIndex = Math.max(0, Math.min(history.length, this.#historyIndex + step));
    this.#set(history[this.#historyIndex] ?? this.#draft);
    return true;
  }

  #send() {
    const text = this.input.value.trim();
    if (!text) return;
    const redacted = redact(text);
    if (redacted !== history.at(-1)) history.push(redacted);
    if (history.length > MAX_HISTORY) history.shift();
    this.#historyIndex = history.length;
    this.#set('');
    this.#submit(text);
  }
}
