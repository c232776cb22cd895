// The view of a file: its versions, and two of them side by side.
import {actionBadge, adjust, bytes, card, cell, clock, count, el, empty, errorBox, href, label, nanos} from './lib.js';
import {downloadLink} from './directory.js';
import {restoreButton} from './restore.js';

export async function file(s, get, info) {
  const {versions, partial, gaps} = await get('versions', s); // newest first
  for (const v of versions) {
    v.gone = v.action === 'removed';
    v.since = v.gone ? v.time : v.at; // the moment that selects it
  }
  const shown = s.at ? versions.find(v => nanos(v.since) <= nanos(s.at)) : versions[0];
  const list = el('ol', {class: 'versions'}, versions.map(v => el('li', {},
    el('a', {id: `v${v.time}`, href: href({...s, at: v.since}), 'aria-current': v === shown && 'true'},
      clock(v.time), ' ', v.action !== 'modified' && actionBadge(v.action),
      el('small', {class: 'dim'}, [!v.gone && bytes(v.size), v.author].filter(Boolean).join(' · ')),
      v.path !== s.path && el('small', {class: 'dim'}, `as ${label(v.path)}`)))));
  return el('div', {class: 'split'},
    card(el('h2', {}, count(versions.length, 'version'), partial && ' of more', gaps && ' (others may be lost)'), list),
    shown ? await comparison(s, versions, shown, get, info) : card([], empty('No version is listed for this moment.')));
}

// comparison compares a version with the one that the user has chosen, or with its predecessor.
async function comparison(s, versions, shown, get, info) {
  const others = versions.filter(v => v !== shown && !v.gone);
  const base = others.find(v => v.at === s.base) ??
    (shown.gone ? {...shown, gone: false, time: shown.at} : others.find(v => nanos(v.time) < nanos(shown.time)));
  const choice = el('select', {id: 'base', change: event => adjust({base: event.target.value})},
    el('option', {value: 'previous'}, 'the previous version'),
    others.map(v => el('option', {value: v.at, selected: v.at === s.base}, clock(v.time))));
  const tools = [el('label', {}, 'Compare with ', choice),
    shown.type === 'file' && downloadLink(shown.path, shown.at), restoreButton(shown.path, shown.at, info)];
  const sides = {old: base?.path, old_at: base?.at, ...!shown.gone && {new: shown.path, new_at: shown.at}};
  return card(tools, await get('compare', sides).then(diff => sideBySide(diff, base, shown), errorBox));
}

function sideBySide({rows, note}, base, shown) {
  const side = (line, changed, kind, sign) => line
    ? [cell(`line ${changed ? kind : ''}`, `${line.number}${changed ? sign : ' '}`), cell(changed && kind, line.text)]
    : [cell('absent'), cell('absent')];
  const row = r => r.skipped
    ? el('tr', {}, el('td', {class: 'gap', colspan: 4}, count(r.skipped, 'unchanged line')))
    : el('tr', {}, side(r.old, r.changed, 'removed', '−'), side(r.new, r.changed, 'added', '+'));
  const heading = v => el('th', {colspan: 2, scope: 'colgroup'}, v && !v.gone ? clock(v.time) : 'No file');
  return [rows && el('table', {class: 'diff'},
    el('colgroup', {}, ['line', '', 'line', ''].map(kind => el('col', {class: kind}))),
    el('thead', {}, el('tr', {}, heading(base), heading(shown))), el('tbody', {}, rows.map(row))), note && empty(note)];
}
