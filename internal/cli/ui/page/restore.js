// The dialog that restores a file or a tree, or undoes that. It shows the result of a dry run before it
// asks, and afterwards what it has done.
import {$, actionBadge, badge, call, count, doubtText, el, errorBox, label, lagText, notice, refresh} from './lib.js';
import {clock} from './time.js';

// whenDeleted takes the place of a time, and asks for each deleted path as it last was.
export const whenDeleted = '@deleted';

const statusConflict = 409;
const verbs = { // for a plan, and for a result
  added: ['bring back', 'brought back'],
  modified: ['overwrite', 'overwrote'],
  renamed: ['rename', 'renamed'],
  changed: ['reset the attributes of', 'reset the attributes of'],
  removed: ['remove', 'removed'],
};
const dialog = $('restore'), result = $('restore-result'), confirm = $('restore-confirm');
let job; // {name, source} for a restore, {name, id} for an undo
let discard; // identifies the later work that the plan of an undo has shown
let planning, running = false;

// The restores of this tab that can be undone, as {name, id}, oldest first. They outlast a reload.
const storageKey = `restores ${location.pathname}`;
let undoable = JSON.parse(sessionStorage.getItem(storageKey)) ?? [];

// restoreButton returns a button that opens the dialog, or nothing if there is nothing to restore.
// source has the parameters path, at, was, since and until of the request.
export function restoreButton(source, info, text = 'Restore') {
  if (!source.at || info.read_only) return null;
  const name = label(source.path || info.top);
  const click = () => open({name, source}, `Restore ${name}`,
    `${origin(source)} You can undo this for as long as the present state is retained.`);
  return el('button', {class: 'restore', 'aria-label': `${text} ${label(source.path)}`, click}, text);
}

function origin({at, since, until}) {
  if (at !== whenDeleted) return `As it was at ${clock(at)}.`;
  if (until) return 'What this change removed, each path as it last was.';
  return `What ${since ? `was deleted since ${clock(since)}` : 'the last deletion removed'}, each path as it last was.`;
}

function openUndo() {
  const last = undoable.at(-1);
  open(last, `Undo the restore of ${last.name}`, 'What the restore changed goes back to how it was just before.');
}

function open(next, title, explanation) {
  job = next;
  $('restore-form').reset();
  $('restore-title').textContent = title;
  $('restore-from').textContent = explanation;
  $('restore-close').textContent = 'Cancel';
  $('restore-options').hidden = !job.source;
  $('restore-locked').hidden = $('restore-incomplete').hidden = $('restore-undo').hidden = true;
  confirm.hidden = false;
  dialog.showModal();
  plan();
}

// request reads the target as a path beside the source, or below the top if it starts with a slash.
function request(values, signal) {
  const force = $('restore-force').checked, partial = $('restore-partial').checked, options = {method: 'POST', signal};
  if (!job.source) return call('undo', {id: job.id, force, partial, discard, ...values}, options);
  const typed = $('restore-to').value, beside = job.source.path.replace(/[^/]*$/, '');
  const names = typed.split('/').filter(Boolean).map(encodeURIComponent).join('/');
  const to = names && (typed.startsWith('/') ? names : beside + names);
  return call('restore', {...job.source, to, force, partial, touch: $('restore-touch').checked, ...values}, options);
}

const summary = ({counts}, done) => Object.keys(verbs).filter(action => counts[action])
  .map(action => `${verbs[action][Number(done)]} ${count(counts[action], 'path')}`).join(', ');

function details({counts, changes, reduced, skipped, later, lag, split, missing, deleted_by: by, deleted_at: at}) {
  const unlisted = Object.values(counts).reduce((a, b) => a + b, 0) - changes.length;
  const item = c => el('li', {}, actionBadge(c.action), ' ', c.from && `${label(c.from)} → `, label(c.path) || '.',
    c.later && [' ', badge('later work', 'warn')]);
  return el('div', {},
    at && el('p', {class: 'dim'}, `Deleted ${by ? `by ${by} ` : ''}at ${clock(at)}.`),
    later && notice(`This discards later work: ${count(later, 'path')} changed after the restore.`),
    el('ul', {}, changes.map(item), unlisted && el('li', {class: 'dim'}, `and ${count(unlisted, 'other')}`)),
    skipped && notice(`It leaves out ${count(skipped, 'path')} that you may not read or whose history is gone.`),
    lag.moment && notice(lagText(lag), `${lag.moment}.`),
    lag.doubt && notice(doubtText(lag)),
    missing && notice(`It leaves out ${count(missing, 'path')} deleted separately, or in use again.`),
    split && notice(`It separates ${count(split, 'file')} from hard links elsewhere.`),
    reduced && notice(`You may not give ${count(reduced, 'file')} the old owner or mode.`));
}

function showError(error) {
  result.replaceChildren(errorBox(error));
  if (error.hint?.includes('“Force”')) $('restore-locked').hidden = false;
  if (error.hint?.includes('“Partial”')) $('restore-incomplete').hidden = false;
}

function labelConfirm(discardsWork) {
  confirm.textContent = job.source ? 'Restore' : discardsWork ? 'Undo and discard later work' : 'Undo';
  confirm.classList.toggle('danger', discardsWork);
}

async function plan() {
  planning?.abort();
  const {signal} = planning = new AbortController();
  confirm.disabled = true;
  labelConfirm(false);
  result.replaceChildren('Checking…');
  try {
    const planned = await request({dry_run: true}, signal);
    result.replaceChildren(el('p', {}, `This would ${summary(planned, false) || 'change nothing'}.`), details(planned));
    discard = planned.later_id;
    labelConfirm(planned.later > 0);
    confirm.disabled = job.source && !planned.changes.length; // an empty undo still leads to the one before
  } catch (error) {
    if (!signal.aborted) showError(error);
  }
}

function showDone(done) {
  const changed = summary(done, true);
  const text = changed ? `${job.source ? 'Restored' : 'Undone'}. This ${changed}.` : 'Nothing was changed.';
  result.replaceChildren(el('div', {}, el('p', {id: 'restored'}, text), details(done),
    done.undo && el('div', {class: 'dim'}, 'To undo this from a shell:', el('pre', {}, done.undo))));
  $('restore-options').hidden = $('restore-locked').hidden = $('restore-incomplete').hidden = confirm.hidden = true;
  $('restore-close').textContent = 'Close';
  if (!job.source) {
    setUndoable(undoable.slice(0, -1));
  } else if (done.undo_id) {
    setUndoable([...undoable, {name: job.name, id: done.undo_id}]);
    $('restore-undo').hidden = false;
  }
}

// setUndoable also shows the bar that offers to undo the last restore once the dialog is closed.
function setUndoable(restores) {
  undoable = restores;
  sessionStorage.setItem(storageKey, JSON.stringify(restores));
  $('last-restore').hidden = !restores.length;
  if (!restores.length) return;
  $('last-restore').replaceChildren(el('span', {}, `Restored ${restores.at(-1).name}.`),
    el('button', {click: openUndo}, 'Undo'), el('button', {click: () => setUndoable([])}, 'Dismiss'));
}

function setRunning(value) {
  running = value;
  for (const control of $('restore-form').elements) control.disabled = value;
}

$('restore-form').addEventListener('submit', async event => {
  event.preventDefault();
  setRunning(true);
  result.replaceChildren(el('progress'), 'Restoring…');
  const error = await request({}).then(showDone, error => error);
  setRunning(false);
  $('restore-close').focus();
  refresh();
  if (error?.status === statusConflict && !job.source) {
    await plan();
    result.prepend(errorBox(error));
  } else if (error) {
    showError(error);
  }
});
$('restore-form').addEventListener('input', plan);
$('restore-undo').addEventListener('click', openUndo);
$('restore-close').addEventListener('click', () => dialog.close());
dialog.addEventListener('cancel', event => running && event.preventDefault());
setUndoable(undoable);
