// Entry point. Shows the console if there is a session, and the login form otherwise.

import { connection, loadSession } from './api.js';
import { h } from './dom.js';
import { showLogin } from './login.js';
import { restoreTheme, showShell } from './shell.js';
import { empty } from './widgets.js';

const RETRY_MS = 2000;
const app = document.getElementById('app');

async function start() {
  try {
    await loadSession();
    const closeShell = await showShell(app);
    const expire = () => {
      closeShell();
      showLogin(app, 'Your session has ended. Log in again.');
    };
    connection.addEventListener('expired', expire, { once: true });
  } catch (error) {
    if (error.status === 401) return showLogin(app);
    app.replaceChildren(h('main.centered', empty('Waiting for the server', error.message)));
    setTimeout(start, RETRY_MS);
  }
}

restoreTheme();
start();
