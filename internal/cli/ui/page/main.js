// Renders the view that the address names, and handles the keyboard.
import {$, call, doubtText, el, errorBox, href, label, lagText, state} from './lib.js';
import {changes, deleted, files} from './directory.js';
import {file} from './file.js';
import {log} from './log.js';
import {search, showSearch} from './search.js';
import {useUTC, zone} from './time.js';
import {cluster} from './cluster.js';
import {showTimeline} from './timeline.js';

const views = new Map(Object.entries({'': files, log, deleted, changes, search, file, cluster}));
const slowAfter = 4000, pollEvery = 2000; // milliseconds
const info = await call('info', {zone});
if (!info.knows_zone) useUTC();
let rendering, poll;

function showFrame({view, path, at}) {
  const inCluster = view === 'cluster', names = path.split('/').filter(Boolean);
  $('timeline').hidden = $('place').hidden = inCluster;
  $('to-files').ariaCurrent = inCluster ? null : 'page';
  $('to-cluster').ariaCurrent = inCluster ? 'page' : null;
  $('crumbs').replaceChildren(el('a', {href: href({at})}, label(info.top)), ...names.map((name, i) => {
    const to = {view: i === names.length - 1 && view !== 'search' && view, path: names.slice(0, i + 1).join('/'), at};
    return el('a', {href: href(to)}, label(name));
  }));
  document.title = `${inCluster ? 'Cluster' : label(names.at(-1) ?? info.top)} · dfs`;
}

// render replaces the view. A later call cancels the requests of an earlier one.
async function render(event) {
  rendering?.abort();
  clearTimeout(poll);
  const {signal} = rendering = new AbortController(), s = state(), view = $('view');
  const slow = setTimeout(() => $('slow').hidden = signal.aborted, slowAfter);
  view.ariaBusy = 'true';
  showFrame(s);
  showSearch(s);
  $('lag').hidden = true;
  const showDraft = draft => {
    clearTimeout(slow);
    if (!signal.aborted) replace(view, draft);
  };
  let content, failed = false;
  try {
    if (s.at) s.at = (await call('time', {at: s.at, path: s.path, zone, round: true}, {signal})).at;
    if (s.view !== 'cluster') showTimeline(s, event?.type === 'refresh');
    content = await (views.get(s.view) ?? files)(s, (name, values) => call(name, values, {signal}), info, showDraft);
  } catch (error) {
    if (!signal.aborted && s.view !== 'cluster') showTimeline(s);
    content = errorBox(error);
    failed = true;
  }
  clearTimeout(slow);
  if (signal.aborted) return;
  replace(view, content);
  view.ariaBusy = 'false';
  $('slow').hidden = true;
  if (s.view === 'cluster') poll = setTimeout(render, pollEvery);
  else if (s.at && !failed) showLag(s, signal);
}

// showLag lists the whole tree, so it comes after the view and never delays that.
async function showLag({path, at}, signal) {
  const lag = await call('lag', {path, at}, {signal}).catch(error => ({doubt: error.message}));
  if (!lag.moment && !lag.doubt || signal.aborted) return;
  $('lag').replaceChildren();
  if (lag.moment) $('lag').append(lagText(lag), el('a', {href: href({...state(), at: lag.moment})}, lag.moment), '. ');
  if (lag.doubt) $('lag').append(doubtText(lag));
  $('lag').hidden = false;
}

// replace keeps the selected version in sight, and the focus on the element with the same id or
// else within the view.
function replace(view, content) {
  const focused = document.activeElement, inside = view.contains(focused);
  const scrolled = view.querySelector('.versions')?.scrollTop ?? 0;
  view.replaceChildren(content);
  const selected = view.querySelector('.versions [aria-current]');
  if (selected) {
    const list = selected.closest('.versions'), bottom = selected.offsetTop + selected.offsetHeight;
    list.scrollTop = Math.max(Math.min(scrolled, selected.offsetTop), bottom - list.clientHeight);
  }
  if (!inside) return;
  const next = (focused.id && $(focused.id)) || view;
  if (next instanceof HTMLInputElement) {
    next.value = focused.value;
    next.setSelectionRange(focused.selectionStart, focused.selectionEnd);
  }
  next.focus({preventScroll: next === view});
}

// step moves the focus to the next or previous row. It also selects a version.
function step(by) {
  const rows = [...document.querySelectorAll('td.name a, .versions a, .log summary')]
    .filter(row => row.checkVisibility());
  let i = rows.indexOf(document.activeElement);
  if (i < 0) i = rows.findIndex(row => row.ariaCurrent);
  const next = rows[i < 0 ? 0 : i + by];
  next?.focus();
  if (next?.closest('.versions')) location.replace(next.href);
}

const keys = new Map(Object.entries({
  'j': () => step(1),
  'k': () => step(-1),
  'u': () => $('crumbs').lastChild.previousSibling?.click(),
  '/': () => $('filter')?.focus(),
  's': () => $('search').focus(),
  '+': () => $('zoom-in').click(),
  '-': () => $('zoom-out').click(),
  't': () => $('slider').focus(),
  '[': () => $('earlier').click(),
  ']': () => $('later').click(),
  'n': () => $('now').click(),
}));

addEventListener('keydown', event => {
  const typing = event.target.matches('input:not([type=range]), select');
  if (typing || event.ctrlKey || event.metaKey || event.altKey || $('restore').open) return;
  if (!keys.has(event.key) || state().view === 'cluster') return;
  event.preventDefault();
  keys.get(event.key)();
});
addEventListener('hashchange', render);
addEventListener('refresh', render);
$('identity').textContent = `as ${info.user}${info.read_only ? ', read-only' : ''} · ${zone}`;
render();
