// The view of a file: its versions, and the contents of one or the differences between two.
import {
  actionBadge, adjust, bytes, card, cell, count, el, empty, errorBox, href, label, notice, tabs, url,
} from './lib.js';
import {downloadLink} from './directory.js';
import {restoreButton} from './restore.js';
import {clock, nanos, stamp} from './time.js';

export async function file(s, get, info) {
  const wanted = s.version || s.at;
  const {versions, partial, gaps} = await get('versions', {path: s.path, at: wanted}); // newest first
  for (const v of versions) {
    v.gone = v.action === 'removed';
    v.since = v.gone ? v.time : v.at; // the moment that selects it
  }
  const current = wanted ? versionAt(versions, wanted) : versions[0];
  const shown = current ?? versions[0];
  if (!shown) return card([], empty('No version of this file is listed.'));

  const remark = !current ? `No version is as old as ${clock(wanted)}. This is the latest one.`
    : shown.gone && !s.base && `The file was removed at ${clock(shown.time)}. This is how it last was.`;
  const tools = [
    tabs([['Contents', {...s, base: ''}, !s.base], ['Changes', {...s, base: s.base || 'previous'}, s.base]]),
    s.base && baseChoice(s, versions, shown),
    shown.type === 'file' && downloadLink(shown.path, shown.at),
    restoreButton({path: s.path, at: shown.at, was: shown.path !== s.path && shown.path}, info),
  ];
  const body = s.base ? comparison(current && baseOf(s, versions, shown), shown, get) : contents(shown, get);
  return el('div', {class: 'split'},
    card(el('h2', {}, count(versions.length, 'version'), partial && ' of more', gaps && ' (others may be lost)'),
      el('ol', {class: 'versions'}, versions.map(v => versionItem(s, v, v === shown)))),
    card(tools, remark && notice(remark), await body.catch(errorBox)));
}

const versionAt = (versions, time) => versions.find(v => nanos(v.since) <= nanos(time));

const versionItem = (s, v, selected) => el('li', {},
  el('a', {id: `v${v.time}`, href: href({...s, at: v.since, version: ''}), 'aria-current': selected && 'true'},
    stamp(v.time, v.since), ' ', v.action !== 'modified' && actionBadge(v.action),
    el('small', {class: 'dim'}, [!v.gone && bytes(v.size), v.author].filter(Boolean).join(' · ')),
    v.path !== s.path && el('small', {class: 'dim'}, `as ${label(v.path)}`)));

// baseOf returns the version to compare shown with, if there is one.
function baseOf(s, versions, shown) {
  if (s.base === 'latest') return versions[0];
  if (s.base !== 'previous') return versionAt(versions, s.base);
  if (shown.gone) return {...shown, gone: false, time: shown.at};
  return versions.find(v => !v.gone && nanos(v.time) < nanos(shown.time));
}

function baseChoice(s, versions, shown) {
  const byTime = !['previous', 'latest'].includes(s.base), base = byTime && versionAt(versions, s.base);
  return el('select', {id: 'base', 'aria-label': 'Compare with', change: event => adjust({base: event.target.value})},
    el('option', {value: 'previous'}, 'with the previous version'),
    el('option', {value: 'latest', selected: s.base === 'latest'}, 'with the latest version'),
    byTime && !base && el('option', {value: s.base, selected: true}, `with ${clock(s.base)}`),
    versions.filter(v => v === base || v !== shown && !v.gone)
      .map(v => el('option', {value: v.since, selected: v === base}, `with ${clock(v.time)}`)));
}

async function contents(v, get) {
  const {image, lines, note} = await get('contents', {path: v.path, at: v.at});
  const row = (text, i) => el('tr', {}, cell('line', String(i + 1)), cell('', text));
  return [image && el('div', {class: 'images'}, picture(v)),
    lines && el('table', {class: 'text'}, el('colgroup', {}, el('col', {class: 'line'})),
      el('tbody', {}, lines.map(row))),
    note && empty(note)];
}

function picture(v) {
  const caption = el('figcaption', {class: 'dim'}, clock(v.time));
  const image = el('img', {
    src: url('image', {path: v.path, at: v.at}), alt: label(v.path),
    load: () => caption.append(` · ${image.naturalWidth} × ${image.naturalHeight}`),
    error: () => image.replaceWith('The browser cannot show this image.'),
  });
  return el('figure', {}, image, caption);
}

// comparison shows the older of two versions on the left. base may be missing.
async function comparison(base, shown, get) {
  const inOrder = base && nanos(base.time) > nanos(shown.time) ? [shown, base] : [base, shown];
  const [older, newer] = inOrder.map(v => v?.gone ? undefined : v);
  const isImage = async v => v && (await get('contents', {path: v.path, at: v.at})).image;
  const [diff, ...areImages] = await Promise.all([
    get('compare', {old: older?.path, old_at: older?.at, new: newer?.path, new_at: newer?.at}),
    isImage(older), isImage(newer),
  ]);
  const images = [older, newer].filter((_, i) => areImages[i]).map(picture);
  if (!images.length) return sideBySide(diff, older, newer);
  return [el('div', {class: 'images'}, images), ...diff.rows ? sideBySide(diff, older, newer) : []];
}

function sideBySide({rows, note}, older, newer) {
  const side = (line, changed, kind, sign) => line
    ? [cell(`line ${changed ? kind : ''}`, `${line.number}${changed ? sign : ' '}`), cell(changed && kind, line.text)]
    : [cell('absent'), cell('absent')];
  const row = r => r.skipped
    ? el('tr', {}, el('td', {class: 'gap', colspan: 4}, count(r.skipped, 'unchanged line')))
    : el('tr', {}, side(r.old, r.changed, 'removed', '−'), side(r.new, r.changed, 'added', '+'));
  const heading = v => el('th', {colspan: 2, scope: 'colgroup'}, v ? clock(v.time) : 'No file');
  return [rows && el('table', {class: 'text diff'},
    el('colgroup', {}, ['line', '', 'line', ''].map(kind => el('col', {class: kind}))),
    el('thead', {}, el('tr', {}, heading(older), heading(newer))), el('tbody', {}, rows.map(row))), note && empty(note)];
}
