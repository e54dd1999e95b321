// The login form.

import { logIn } from './api.js';
import { fill, h, setMessage } from './dom.js';
import { brand, field } from './widgets.js';

export function showLogin(app, message = `Use an ACL user of the server at ${location.host}.`) {
  const user = h('input', { value: 'default', autocomplete: 'username', autocapitalize: 'off', required: true });
  const password = h('input', { type: 'password', autocomplete: 'current-password' });
  const problem = h('p.notice.bad', { role: 'alert', hidden: true });

  async function submit(event) {
    event.preventDefault();
    try {
      await logIn(user.value, password.value);
      // Reloading discards everything that the previous user has seen.
      location.reload();
    } catch (error) {
      setMessage(problem, error.message);
      password.select();
    }
  }

  document.title = 'Log in · Holdfast';
  fill(app, h('main.centered', h('form.card.stack.login', { onsubmit: submit },
    brand(),
    h('div', h('h1', 'Log in'), h('p.muted', message)),
    field('User', user),
    field('Password', password),
    problem,
    h('button.primary', 'Log in'))));
  password.focus();
}
