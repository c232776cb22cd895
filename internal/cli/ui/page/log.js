// The log of a directory: one row for what one command seems to have done, which opens to list its paths.
import {actionBadge, below, bytes, count, el, empty, href, label, notice, table} from './lib.js';
import {frame, nameCell, omissions} from './directory.js';
import {restoreButton, whenDeleted} from './restore.js';
import {clock, longDate, stamp} from './time.js';

const namesInTitle = 3;
const verbs = {added: 'Added', modified: 'Modified', written: 'Wrote', renamed: 'Renamed', removed: 'Removed'};

export function log(s, get, info, showDraft) {
  const until = s.until === 'now' ? '' : s.until || s.at;
  const turn = (text, time) => el('a', {class: 'button', href: href({...s, until: time})}, text);
  const tools = until ? [el('span', {class: 'dim'}, `Up to ${clock(until)}`), turn('Newest', 'now')] : [];
  return frame(s, tools, async () => {
    let page = await get('log', {path: s.path, until});
    while (page.need) { // a row may still grow, so a draft offers no restore
      const draft = [notice('Still reading. The counts may grow.'), ...days(s, page, {...info, read_only: true})];
      showDraft(await frame(s, tools, async () => draft));
      page = await get('log', {path: s.path, until, events: page.need});
    }
    return [omissions(page), ...days(s, page, info),
      !page.rows.length && empty('No change below this directory is retained.'),
      page.older && el('p', {class: 'empty'}, turn('Older', page.older))];
  });
}

const days = (s, page, info) => [...Map.groupBy(page.rows, r => longDate(r.after))].map(([date, rows]) =>
  el('section', {}, el('h2', {class: 'heading'}, date), rows.map(r => row(s, r, info))));

function row(s, r, info) {
  const actions = Object.keys(r.counts), total = Object.values(r.counts).reduce((a, b) => a + b);
  const summary = el('summary', {}, avatar(r.author), el('div', {},
    el('strong', {}, title(s, r, total)),
    total > 1 && actions.flatMap(a => [' ', actionBadge(a, `${r.counts[a].toLocaleString('en')} ${a}`)]),
    el('small', {class: 'dim'}, r.author || 'unknown author', ' · ', stamp(r.after),
      total === 1 && r.after - r.first > 1 && ` · ${count(r.events, 'change')} since ${clock(r.first)}`)));
  const details = el('details', {}, summary);
  details.addEventListener('toggle', () => details.append(paths(s, r, total)), {once: true});
  const browse = (text, at) => el('a', {class: 'button', href: href({path: s.path, at}),
    title: `Show the files ${text.toLowerCase()} this change`}, text);
  return el('div', {class: 'log'}, details, el('div', {class: 'actions'},
    r.counts.removed === total && restoreButton({path: r.path, at: whenDeleted, since: r.first, until: r.after}, info),
    browse('Before', r.before), browse('After', r.after)));
}

// title names a whole file or tree if it can, as in "Removed src/", and otherwise the first few that it touches.
function title(s, {path, counts, items}, total) {
  const actions = Object.keys(counts), verb = actions.length === 1 && verbs[actions[0]] || 'Changed';
  const name = e => (label(below(e.path, s.path)) || '.') + (e.type === 'directory' ? '/' : '');
  const [first] = items;
  if (total === 1 && first.from) return `Renamed ${label(below(first.from, s.path))} to ${name(first)}`;
  if (first.path === path) return `${verb} ${name(first)}`;
  const prefix = path && `${path}/`;
  const branch = e => {
    const [top, ...rest] = below(e.path, path).split('/');
    return rest.length && total > namesInTitle ? {path: prefix + top, type: 'directory'} : e;
  };
  const names = [...new Set(items.map(branch).map(name))];
  const more = names.length > namesInTitle || total > items.length;
  if (more && path !== s.path) return `${verb} files in ${name({path, type: 'directory'})}`;
  const shown = names.slice(0, namesInTitle), whole = shown.filter(n => items.some(e => name(e) === n));
  const partly = shown.filter(n => !whole.includes(n)).join(', ');
  return `${verb} ${[...whole, partly && `files in ${partly}`, more && '…'].filter(Boolean).join(', ')}`;
}

function paths(s, r, total) {
  const link = e => e.type === 'directory' ? {view: 'log', until: r.after} : {version: r.after, base: r.before};
  return el('div', {},
    table(['Name', 'Change', 'Size'],
      r.items.map(e => [nameCell(s, e, link(e)), actionBadge(e.action), e.type === 'file' && bytes(e.size)])),
    total > r.items.length && empty(`And ${count(total - r.items.length, 'more path')}. dfs log lists them all.`));
}

// avatar returns the initial of an author, in a colour that depends on the user's name.
function avatar(author) {
  const user = [...author.split(' ')[0] || '?'];
  const e = el('span', {class: 'avatar', 'aria-hidden': 'true'}, user[0].toUpperCase());
  e.style.background = `hsl(${user.reduce((hue, c) => (hue * 31 + c.codePointAt(0)) % 360, 0)} 45% 42%)`;
  return e;
}
