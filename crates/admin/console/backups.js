// The backups in the store, and the job that makes or verifies one.

import { here, may, session } from './api.js';
import { confirmAction } from './dialog.js';
import { h, refill, setMessage } from './dom.js';
import { bytes, count, dateTime } from './format.js';
import { askAll } from './nodes.js';
import { toObject } from './replies.js';
import { restorableTimes } from './restorable.js';
import { numberColumn, table } from './table.js';
import { button, buttonColumn, card, empty, progress, status, tag, toast } from './widgets.js';

export const backups = {
  id: 'backups',
  title: 'Backups',
  summary: 'Copies of all data in a directory or an object store.',
  icon: 'M2 2.5h12V6H2zM3 6v7.5h10V6M6.5 9h3',
  needs: ['hf.backup|status', 'hf.backup|list'],
  open,
};

/** Listing reads every manifest in the store, so it is repeated only after this time, or when a job has changed. */
const LIST_INTERVAL_MS = 60_000;
const COLUMNS = [
  { title: 'Name', kind: 'wrap', cell: backupName },
  { title: 'Time', kind: 'minor', cell: (backup) => backup.time && dateTime(backup.time) },
  numberColumn('Keys', 'keys', count, 'minor'),
  numberColumn('Files', 'files', count, 'detail'),
  numberColumn('Size', 'bytes', bytes),
];
const JOB_COLUMNS = [
  { title: 'Job', cell: (job) => (job.operation === 'verify' ? 'Verification' : 'Backup') },
  { title: 'Name', kind: 'minor', cell: (job) => h('code', job.name) },
  { title: 'Node', kind: 'detail', cell: (job) => h('code', job.node.name) },
  { title: 'State', kind: 'wrap', cell: jobState },
];

function backupName({ name, encrypted, error }) {
  return [h('code', name), encrypted === 1 && [' ', tag('encrypted')], error && h('p.error', error)];
}

function jobState(job) {
  if (job.state === 'ok') return status('good', 'Done');
  if (job.state === 'err') return [status('bad', 'Failed'), h('p.muted', job.error)];
  const verified = job['bytes-verified'];
  if (verified > 0 || job.operation === 'verify') return progress(`Verifying, ${bytes(verified)} read`);
  return progress(`${count(job['keys-done'])} of ${count(job['keys-total'])} keys`, job['keys-done'], job['keys-total']);
}

function open(page) {
  const action = (label, work, options) => button(label, () => work().then(() => page.refresh()), options);
  const list = table([...COLUMNS, buttonColumn(({ name }) =>
    may('hf.backup|verify') && action('Verify', () => verify(name), { id: name }))], { whenEmpty: empty('No backups yet') });
  const jobs = table([...JOB_COLUMNS, buttonColumn((job) => job.state === 'running' && may('hf.backup|abort')
    && action('Stop', () => abort(job), { kind: 'danger', id: job.node.name }))]);
  const jobsCard = card('Latest jobs', jobs.element);
  const [problem, controls] = [h('p.notice.warn', { hidden: true }), h('div.actions')];
  const start = may('hf.backup|start') && action('Back up now', () => here.call('HF.BACKUP', 'START'), { kind: 'primary' });
  const hint = h('p.footnote',
    'To restore one, run “holdfast restore DESTINATION --name NAME” against an empty server or cluster.');
  const listCard = card('Complete backups', [list.element, hint]);
  const times = restorableTimes();
  let listed = {};
  let names;
  function showList(all) {
    list.update(all.map(toObject));
    const before = names;
    names = all.map((backup) => toObject(backup).name).join();
    if (names !== before) times.update();
  }
  page.actions(controls);
  page.show(problem, times.element, jobsCard, listCard);

  page.poll(2000, async () => {
    // Only the node that started a job reports it.
    const nodes = session.nodes.length > 0 ? session.nodes : [{ name: location.hostname, flags: [], target: here }];
    const answers = await askAll(nodes, async (target) => ({ job: toObject(await target.call('HF.BACKUP', 'STATUS')) }));
    const rows = answers.filter(({ job }) => job?.operation).map(({ node, job }) => ({ ...job, node }));
    jobs.update(rows);
    jobsCard.hidden = rows.length === 0;
    const states = rows.map((job) => job.name + job.state).join();
    if (states !== listed.states || Date.now() - listed.atMs > LIST_INTERVAL_MS) {
      const error = await here.call('HF.BACKUP', 'LIST').then(showList, (failure) => failure);
      listed = { states, atMs: error ? 0 : Date.now(), isSet: !error?.message.includes('is not set') };
      setMessage(problem, listed.isSet ? error?.message
        : 'Backups are off. Set backup-destination to a directory or a bucket.');
      listCard.hidden = times.element.hidden = Boolean(error);
    }
    refill(controls, listed.isSet && !rows.some((job) => job.state === 'running') && start);
  });
}

async function verify(name) {
  try {
    await here.call('HF.BACKUP', 'VERIFY', name);
    toast(`Backup ${name} is valid.`);
  } catch (error) {
    // The verification continues after the request has timed out, and its job shows the result.
    if (error.status !== 504) throw error;
  }
}

async function abort({ node, name, operation }) {
  const effect = operation === 'verify' ? 'The backup is kept.' : 'The files of the unfinished backup are deleted.';
  if (!(await confirmAction({ title: 'Stop this job?', subject: name, effect, verb: 'Stop' }))) return;
  await node.target.call('HF.BACKUP', 'ABORT');
}
