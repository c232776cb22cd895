// The views of a directory: its entries, what was deleted below it, and what has changed.
import {
  actionBadge, adjust, below, bytes, card, cell, count, el, empty, errorBox, href, label, notice, table, tabs, url,
} from './lib.js';
import {restoreButton, whenDeleted} from './restore.js';
import {clock, stamp} from './time.js';

export const downloadLink = (path, at) => el('a', {class: 'button', href: url('download', {path, at}), download: true,
  'aria-label': `Download ${label(path)}`}, 'Download');

// nameCell links to an entry below the directory in view. The link keeps the moment, and adds the state more.
export function nameCell(s, {path, type, from, target}, more = {}) {
  const to = {view: type !== 'directory' && 'file', path, at: s.at, ...more};
  const note = from && ` ← ${label(below(from, s.path))}` || target && ` → ${label(target)}`;
  return cell('name', el('a', {href: href(to), class: type}, label(below(path, s.path)) || '.'),
    note && el('span', {class: 'dim'}, note));
}

// actionsCell offers to download an entry as it was at the time seen, and to restore it to at.
const actionsCell = ({path, type}, info, seen, at = seen) =>
  cell('actions', type === 'file' && downloadLink(path, seen), restoreButton({path, at}, info));

// frame puts the tabs around the result of body, or around its error.
export async function frame({view, path, at}, tools, body) {
  const views = Object.entries({'': 'Files', log: 'Log', deleted: 'Deleted', changes: 'Changed since'});
  return card([tabs(views.map(([name, text]) => [text, {view: name, path, at}, name === view])), ...tools],
    await body().catch(errorBox));
}

// omissions returns a notice if a list is incomplete.
export const omissions = ({gaps, omitted}) =>
  gaps && notice('This list may be incomplete: replicas were lost, and the filesystem may lack changes.') ||
  omitted && notice(`This list leaves out ${count(omitted, 'path')} that you may not read or whose history is gone.`);

// page shows one page of a long list. tabulate makes the table of its items.
function page(s, list, tabulate, nothing) {
  const {items, total, size} = list, offset = Number(s.offset) || 0, incomplete = omissions(list);
  if (!items.length && !offset) return incomplete || empty(s.filter ? 'No name matches the filter.' : nothing);
  const turn = (text, to, possible) =>
    el('button', {id: `page-${text}`, disabled: !possible, click: () => adjust({offset: to})}, text);
  const paged = total > size || offset > 0;
  return [incomplete, tabulate(items), paged && el('div', {class: 'bar'},
    el('span', {class: 'dim'}, `${offset + 1} to ${offset + items.length} of ${count(total, 'entry', 'entries')}`),
    turn('Previous', Math.max(0, offset - size), offset > 0), turn('Next', offset + size, offset + size < total))];
}

const filter = s => el('input', {id: 'filter', type: 'search', placeholder: 'Filter', 'aria-label': 'Filter by name',
  value: s.filter, input: event => adjust({filter: event.target.value, offset: ''})});

export const filesTable = (s, info) => items => table(['Name', 'Size', 'Modified', 'Owner', 'Mode', ''],
  items.map(e => [
    nameCell(s, e), e.mode && e.type === 'file' && bytes(e.size), e.mode && clock(e.modified),
    e.owner, el('code', {class: 'dim'}, e.mode), actionsCell(e, info, s.at),
  ]));

export const deletedTable = (s, info) => items => table(['Name', 'Size', 'Deleted', 'By', ''],
  items.map(e => [
    nameCell(s, e, e.type === 'directory' && {view: 'deleted'}), e.type === 'file' && bytes(e.size),
    stamp(e.time), e.author, actionsCell(e, info, e.seen, e.at),
  ]));

const changesTable = (s, info) => items => table(['Name', 'Change', ''],
  items.map(e => [
    nameCell(s, e, e.type === 'directory' ? {view: 'changes'} : {base: 'latest'}), actionBadge(e.action),
    e.action !== 'added' && actionsCell({...e, path: e.from || e.path}, info, s.at),
  ]));

export function files(s, get, info) {
  const restore = restoreButton({path: s.path, at: s.at}, info, 'Restore this directory');
  return frame(s, [filter(s), restore], async () =>
    page(s, await get('files', s), filesTable(s, info), 'This directory is empty.'));
}

export function deleted(s, get, info) {
  const restore = restoreButton({path: s.path, at: whenDeleted, since: s.at}, info,
    s.at ? 'Restore all deleted since' : 'Restore the last deletion');
  return frame(s, [filter(s), restore], async () => page(s, await get('deleted', s), deletedTable(s, info),
    'Nothing below this directory was deleted in the retained history.'));
}

export const changes = (s, get, info) => frame(s, [filter(s)], async () => {
  if (!s.at) return empty('Move the slider to see what has changed since that moment.');
  return page(s, await get('changes', s), changesTable(s, info), `Nothing has changed since ${clock(s.at)}.`);
});
