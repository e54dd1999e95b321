// Modal dialogs. The browser keeps the focus inside a dialog, and closes it on Escape.

import { escapeFully, unescape } from './bytes.js';
import { fill, h, setMessage } from './dom.js';
import { field, progress, select } from './widgets.js';

/** Resolves to true if the user accepts. If `action` then fails, the dialog stays open and shows the error. */
function open(title, body, dismissLabel, acceptButton, action) {
  const dismiss = h('button', { type: 'button', onclick: () => dialog.close() }, dismissLabel);
  const problem = h('p.notice.bad', { role: 'alert', hidden: true });
  async function onsubmit(event) {
    event.preventDefault();
    if (!acceptButton || acceptButton.disabled) return;
    acceptButton.disabled = true;
    try {
      await action?.();
      dialog.close('accepted');
    } catch (error) {
      setMessage(problem, error.message);
    }
    acceptButton.disabled = false;
  }
  const form = h('form.stack', { onsubmit }, h('h2', title), body, problem, h('div.actions', dismiss, acceptButton));
  const dialog = h('dialog.card', { 'aria-label': title }, form);
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener('close', () => {
      dialog.remove();
      resolve(dialog.returnValue === 'accepted');
    });
  });
}

export const inform = (title, body) => open(title, body, 'Close');

/**
 * Shows a dialog while `work(task)` runs, and returns its result. The work reports with `task.show(text, done, total)`, and
 * must end soon after `task.isStopped` is set.
 */
export async function withProgress(title, work) {
  const body = h('div');
  const task = { isStopped: false, show: (...state) => fill(body, progress(...state)) };
  const closed = open(title, body, 'Stop').then(() => (task.isStopped = true));
  try {
    return await work(task);
  } finally {
    body.closest('dialog').close();
    await closed;
  }
}

/** Asks before a destructive action. Cancel has the focus, so an accidental Enter changes nothing. */
export function confirmAction({ title, subject, effect, details, verb }) {
  const body = [subject && h('code.subject', subject), h('p.muted', effect), details];
  return open(title, body, 'Cancel', h('button.destructive', verb));
}

/**
 * Shows a form, and passes its values to `submit`. Resolves to true once that has succeeded.
 *
 * A field is `{label, value, placeholder, optional, rows, options, type}`. With `options`, it is a list. With a `type`, such
 * as `text` or `number`, its value is the typed text. Otherwise it is a byte string, which the user can write with escapes.
 */
export function askForm({ title, subject, note, fields, verb = 'Save', destructive, submit }) {
  const isBytes = ({ type, options }) => !type && !options;
  const needsEscapes = fields.filter(isBytes).some(({ value = '', rows }) =>
    typeof value !== 'string' || (rows ? /[^\P{Cc}\t\n]/u : /\p{Cc}/u).test(value));
  const escapes = h('input', { type: 'checkbox', checked: needsEscapes, disabled: needsEscapes });
  const inputs = fields.map((one) =>
    createInput({ ...one, value: needsEscapes && isBytes(one) ? escapeFully(one.value ?? '') : one.value }));
  const read = (input, index) => (escapes.checked && isBytes(fields[index]) ? unescape(input.value) : input.value);
  const body = [
    subject && h('code.subject', subject),
    note && h('p.muted', note),
    fields.map(({ label }, index) => field(label, inputs[index])),
    fields.some(isBytes) && h('label.check.muted', escapes, 'Read escapes such as \\xff and \\n'),
  ];
  const accept = h(destructive ? 'button.destructive' : 'button.primary', verb);
  return open(title, body, 'Cancel', accept, () => submit(inputs.map(read)));
}

function createInput({ label, value = '', placeholder, optional, rows, options, type }) {
  if (options) return select(label, options, value);
  const common = { placeholder, required: !optional, spellcheck: 'false', autocapitalize: 'off' };
  if (rows) return h('textarea', { ...common, rows }, value);
  return h('input', { ...common, type, value, autocomplete: type === 'password' ? 'new-password' : 'off' });
}
