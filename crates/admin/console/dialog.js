// Modal dialogs. The browser keeps the focus inside a dialog, and closes it on Escape.

import { h } from './dom.js';

function open(title, body, dismissLabel, acceptButton) {
  const dismiss = h('button', { type: 'button', onclick: () => dialog.close() }, dismissLabel);
  const onsubmit = (event) => {
    event.preventDefault();
    dialog.close('accepted');
  };
  const form = h('form.stack', { onsubmit }, h('h2', title), body, h('div.actions', dismiss, acceptButton));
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
/** Shows form fields. Resolves to true if the user saves. */
export const edit = (title, fields) => open(title, fields, 'Cancel', h('button.primary', 'Save'));

/** Asks before a destructive action. Cancel has the focus, so an accidental Enter changes nothing. */
export function confirmAction({ title, subject, effect, verb }) {
  const body = [subject && h('code.subject', subject), h('p.muted', effect)];
  return open(title, body, 'Cancel', h('button.destructive', verb));
}
