// What the views share: elements, requests, the address and formatting.
//
// A path is relative to the top directory and percent-encoded, because a name may hold any bytes.

export const $ = id => document.getElementById(id);

// el creates an element. Strings among the children become text nodes, never markup.
export function el(tag, attributes = {}, ...children) {
  const e = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === 'function') e.addEventListener(name, value);
    else if (value) e.setAttribute(name, value);
  }
  e.append(...children.flat().filter(Boolean));
  return e;
}

export const badge = (text, tone = '') => el('span', {class: `badge ${tone}`}, text);
export const actionBadge = (action, text = action) =>
  badge(text, {added: 'good', removed: 'bad', modified: 'warn', written: 'warn'}[action]);
export const empty = text => el('p', {class: 'empty'}, text);
export const notice = (...text) => el('p', {class: 'notice'}, ...text);
// lagText says that calls took effect later than the chosen time. The moment must follow.
export const lagText = ({only_writes: onlyWrites}) => `${onlyWrites ? 'Writes to open files' : 'Calls'} that had ` +
  'returned by this time took effect later. The first moment that has them is ';
export const doubtText = ({doubt}) => `This time may lack calls that had returned by then: ${doubt}.`;
export const card = (bar, ...body) => el('section', {class: 'card'}, el('div', {class: 'bar'}, bar), ...body);
export const cell = (kind, ...children) => el('td', {class: kind}, ...children);

// table takes rows of cells, or of the contents of cells.
export function table(headings, rows) {
  const row = cells => el('tr', {}, cells.map(c => c instanceof HTMLTableCellElement ? c : cell('', c)));
  return el('table', {class: 'rows'},
    el('thead', {}, el('tr', {}, headings.map(h => el('th', {scope: 'col'}, h)))), el('tbody', {}, rows.map(row)));
}

// tabs takes the text of each tab, the state that it leads to, and whether it is the current one.
export const tabs = list => el('nav', {class: 'tabs', 'aria-label': 'Views'}, list.map(([text, to, current], i) =>
  el('a', {id: `tab-${i}`, href: href(to), 'aria-current': current && 'page'}, text)));

export const errorBox = error =>
  el('div', {class: 'error', role: 'alert'}, error.message, error.hint && el('div', {}, `Hint: ${error.hint}`));

const query = values => new URLSearchParams(Object.entries(values).filter(([, value]) => value)).toString();
export const url = (name, values) => `api/${name}?${query(values)}`;

// call sends a request to the server. It throws an Error, which may have a hint and a status.
export async function call(name, values = {}, options = {}) {
  let response;
  try {
    response = await fetch(url(name, values), options);
  } catch {
    throw Object.assign(new Error('dfs ui does not answer'), {hint: 'start it again, and open the new address'});
  }
  const body = await response.json();
  if (!response.ok) throw Object.assign(new Error(body.error), {hint: body.hint, status: response.status});
  return body;
}

// The fragment of the address holds the state, so that Back, Reload and new tabs work.
export function state() {
  const defaults = {
    view: '', path: '',
    at: '', // the chosen moment, which every link keeps unless its purpose is to choose another
    filter: '', offset: '', // of a list
    until: '', // the time at which the log begins, if not the moment
    name: '', // what to search for
    version: '', // a time that selects the version of a file, if not the moment
    base: '', // what to compare that version with: 'previous', 'latest' or a time
  };
  return {...defaults, ...Object.fromEntries(new URLSearchParams(location.hash.slice(1)))};
}
export const href = values => `#${query(values)}`;
export const adjust = values => location.replace(href({...state(), ...values}));
export const choose = at => adjust({at, offset: '', until: '', version: ''});
export const refresh = () => dispatchEvent(new Event('refresh'));

// label makes a path readable. Control characters and names that are not UTF-8 stay encoded.
export function label(path) {
  return path.split('/').map(name => {
    try {
      return decodeURIComponent(name).replace(/\p{C}/gu, encodeURIComponent);
    } catch {
      return name;
    }
  }).join('/');
}

export const below = (path, dir) => dir && path.startsWith(`${dir}/`) ? path.slice(dir.length + 1) : path;

export function bytes(n) {
  const power = Math.min(6, Math.floor(Math.log2(Math.max(n, 1)) / 10));
  return power ? `${(n / 1024 ** power).toFixed(1)} ${'KMGTPE'[power - 1]}iB` : `${n} B`;
}

export const count = (n, one, many = `${one}s`) => `${n.toLocaleString('en')} ${n === 1 ? one : many}`;
