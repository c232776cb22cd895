// The dialog that restores a file or a tree. It shows the result of a dry run before it asks.
import {$, actionBadge, call, clock, count, el, errorBox, label, refresh} from './lib.js';

const dialog = $('restore'), result = $('restore-result'), confirm = $('restore-confirm');
let source, planning, running = false;

// restoreButton returns a button that opens the dialog, or nothing if there is nothing to restore.
export function restoreButton(path, at, info, text = 'Restore') {
  if (!at || info.read_only) return null;
  return el('button', {class: 'restore', 'aria-label': `${text} ${label(path)}`, click() {
    source = {path, at};
    $('restore-title').textContent = `Restore ${label(path || info.top)}`;
    $('restore-from').textContent = `As it was at ${clock(at)}. A restore is new history, and can be undone.`;
    $('restore-to').value = '';
    $('restore-close').textContent = 'Cancel';
    $('restore-target').hidden = confirm.hidden = false;
    dialog.showModal();
    plan();
  }}, text);
}

// request reads the target as a path beside the source, or below the top if it starts with a slash.
function request(values, signal) {
  const typed = $('restore-to').value, beside = source.path.replace(/[^/]*$/, '');
  const names = typed.split('/').filter(Boolean).map(encodeURIComponent).join('/');
  const to = names && (typed.startsWith('/') ? names : beside + names);
  return call('restore', {...source, to, ...values}, {method: 'POST', signal});
}

function preview({counts, changes, reduced, skipped}) {
  const verbs = {added: 'add', modified: 'overwrite', changed: 'reset the attributes of', removed: 'remove'};
  const parts = Object.keys(verbs).filter(a => counts[a]).map(a => `${verbs[a]} ${count(counts[a], 'path')}`);
  return el('div', {}, el('p', {}, `This would ${parts.join(', ') || 'change nothing'}.`),
    el('ul', {}, changes.map(c => el('li', {}, actionBadge(c.action), ' ', label(c.path) || '.'))),
    skipped > 0 && el('p', {class: 'notice'}, `It leaves out ${count(skipped, 'path')} whose history is gone.`),
    reduced > 0 && el('p', {class: 'notice'}, `You may not give ${count(reduced, 'file')} the old owner or mode.`));
}

async function plan() {
  planning?.abort();
  const {signal} = planning = new AbortController();
  confirm.disabled = true;
  result.replaceChildren('Checking…');
  try {
    const planned = await request({dry_run: true}, signal);
    result.replaceChildren(preview(planned));
    confirm.disabled = !planned.changes.length;
  } catch (error) {
    if (!signal.aborted) result.replaceChildren(errorBox(error));
  }
}

$('restore-form').addEventListener('submit', async event => {
  event.preventDefault();
  running = confirm.disabled = $('restore-close').disabled = $('restore-to').disabled = true;
  result.replaceChildren(el('progress'), 'Restoring…');
  try {
    const {undo} = await request({});
    result.replaceChildren(el('p', {id: 'restored'}, 'Restored.', undo && [' To undo it, run:', el('pre', {}, undo)]));
    $('restore-target').hidden = confirm.hidden = true;
    $('restore-close').textContent = 'Close';
  } catch (error) {
    result.replaceChildren(errorBox(error));
  }
  running = confirm.disabled = $('restore-close').disabled = $('restore-to').disabled = false;
  $('restore-close').focus();
  refresh();
});
$('restore-to').addEventListener('input', plan);
$('restore-close').addEventListener('click', () => dialog.close());
dialog.addEventListener('cancel', event => running && event.preventDefault());
