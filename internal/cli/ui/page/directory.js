// The views of a directory: its entries, what was deleted below it, and what has changed.
import {
  actionBadge, adjust, bytes, card, cell, clock, count, el, empty, errorBox, href, label, table, url,
} from './lib.js';
import {restoreButton} from './restore.js';

export const downloadLink = (path, at) => el('a', {class: 'button', href: url('download', {path, at}), download: true,
  'aria-label': `Download ${label(path)}`}, 'Download');

// nameCell links to an entry at a time, and shows its path below the directory dir.
function nameCell({path, type}, at, dir, note) {
  const link = el('a', {href: href({view: type !== 'directory' && 'file', path, at}), class: type},
    label(below(path, dir)));
  return cell('name', link, note && el('span', {class: 'dim'}, note));
}

const below = (path, dir) => dir && path.startsWith(`${dir}/`) ? path.slice(dir.length + 1) : path;

const actionsCell = ({path, type}, at, info) =>
  cell('actions', type === 'file' && downloadLink(path, at), restoreButton(path, at, info));

// frame puts the tabs around the result of body, or around its error.
async function frame({view, path, at}, tools, body) {
  const tab = (name, text) =>
    el('a', {id: `tab-${name}`, href: href({view: name, path, at}), 'aria-current': name === view && 'page'}, text);
  const tabs = el('nav', {class: 'tabs', 'aria-label': 'Views'},
    tab('', 'Files'), tab('deleted', 'Deleted'), tab('changes', 'Changed since'));
  return card([tabs, ...tools], await body().catch(errorBox));
}

const notice = text => el('p', {class: 'notice'}, text);

// page shows one page of a long list, and says if the list is incomplete.
function page(s, {items, total, size, gaps, omitted}, headings, row, nothing) {
  const offset = Number(s.offset) || 0;
  const incomplete =
    gaps && notice('This list may be incomplete: replicas were lost, and the filesystem may lack changes.') ||
    omitted && notice(`This list leaves out ${count(omitted, 'path')} that you may not read or whose history is gone.`);
  if (!items.length && !offset) return incomplete || empty(s.filter ? 'No name matches the filter.' : nothing);
  const turn = (text, to, possible) =>
    el('button', {id: `page-${text}`, disabled: !possible, click: () => adjust({offset: to})}, text);
  const paged = total > size || offset > 0;
  return [incomplete, table(headings, items.map(row)), paged && el('div', {class: 'bar'},
    el('span', {class: 'dim'}, `${offset + 1} to ${offset + items.length} of ${count(total, 'entry', 'entries')}`),
    turn('Previous', Math.max(0, offset - size), offset > 0), turn('Next', offset + size, offset + size < total))];
}

const filter = s => el('input', {id: 'filter', type: 'search', placeholder: 'Filter', 'aria-label': 'Filter by name',
  value: s.filter, input: event => adjust({filter: event.target.value, offset: ''})});

export const files = (s, get, info) =>
  frame(s, [filter(s), restoreButton(s.path, s.at, info, 'Restore this directory')], async () =>
    page(s, await get('files', s), ['Name', 'Size', 'Modified', 'Owner', 'Mode', ''], e => [
      nameCell(e, s.at, s.path, e.target && ` → ${label(e.target)}`),
      e.mode && e.type === 'file' ? bytes(e.size) : '',
      e.mode && clock(e.modified), e.owner, el('code', {class: 'dim'}, e.mode), actionsCell(e, s.at, info),
    ], 'This directory is empty.'));

export const deleted = (s, get, info) => frame(s, [filter(s)], async () =>
  page(s, await get('deleted', s), ['Name', 'Size', 'Deleted', 'By', ''], e => [
    nameCell(e, e.at, s.path), e.type === 'file' ? bytes(e.size) : '', clock(e.time), e.author,
    actionsCell(e, e.at, info),
  ], 'Nothing below this directory was deleted in the retained history.'));

export const changes = (s, get, info) => frame(s, [filter(s)], async () => {
  if (!s.at) return empty('Move the slider to see what has changed since that moment.');
  return page(s, await get('changes', s), ['Name', 'Change', ''], e => [
    nameCell(e, e.action === 'removed' ? s.at : '', s.path, e.from && ` ← ${label(below(e.from, s.path))}`),
    actionBadge(e.action),
    e.action === 'added' ? '' : actionsCell({...e, path: e.from || e.path}, s.at, info),
  ], `Nothing has changed since ${clock(s.at)}.`);
});
