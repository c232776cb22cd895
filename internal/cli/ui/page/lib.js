// What the views share: elements, requests, the address and formatting.
//
// A path is relative to the top directory and percent-encoded, because a name may hold any bytes.
// A time is a string of Unix seconds with nine decimals, which a number cannot hold; '' is now.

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
export const actionBadge = action => badge(action, {added: 'good', removed: 'bad', modified: 'warn'}[action]);
export const empty = text => el('p', {class: 'empty'}, text);
export const card = (bar, ...body) => el('section', {class: 'card'}, el('div', {class: 'bar'}, bar), ...body);
export const cell = (kind, ...children) => el('td', {class: kind}, ...children);

// table takes rows of cells, or of the contents of cells.
export function table(headings, rows) {
  const row = cells => el('tr', {}, cells.map(c => c instanceof HTMLTableCellElement ? c : cell('', c)));
  return el('table', {class: 'rows'},
    el('thead', {}, el('tr', {}, headings.map(h => el('th', {scope: 'col'}, h)))), el('tbody', {}, rows.map(row)));
}

export const errorBox = error =>
  el('div', {class: 'error', role: 'alert'}, error.message, error.hint && el('div', {}, `Hint: ${error.hint}`));

const query = values => new URLSearchParams(Object.entries(values).filter(([, value]) => value)).toString();
export const url = (name, values) => `api/${name}?${query(values)}`;

// call sends a request to the server. It throws an Error, which may have a hint.
export async function call(name, values = {}, options = {}) {
  let response;
  try {
    response = await fetch(url(name, values), options);
  } catch {
    throw Object.assign(new Error('dfs ui does not answer'), {hint: 'start it again, and open the new address'});
  }
  const body = await response.json();
  if (!response.ok) throw Object.assign(new Error(body.error), {hint: body.hint});
  return body;
}

// The fragment of the address holds the state, so that Back, Reload and new tabs work.
export function state() {
  const defaults = {view: '', path: '', at: '', base: '', filter: '', offset: ''};
  return {...defaults, ...Object.fromEntries(new URLSearchParams(location.hash.slice(1)))};
}
export const href = values => `#${query(values)}`;
export const adjust = values => location.replace(href({...state(), ...values}));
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

export function nanos(time) {
  const [seconds, fraction = ''] = time.split('.');
  return BigInt(seconds + fraction.padEnd(9, '0'));
}
export const timeOf = ns => `${ns / 1000000000n}.${String(ns % 1000000000n).padStart(9, '0')}`;

// clock formats a time in the browser's zone, as 2026-11-22 10:42:07.
export function clock(time) {
  const date = new Date(Math.floor(Number(time)) * 1000);
  if (isNaN(date)) return time;
  return new Date(date - date.getTimezoneOffset() * 60000).toISOString().slice(0, 19).replace('T', ' ');
}

export function bytes(n) {
  const power = Math.min(6, Math.floor(Math.log2(Math.max(n, 1)) / 10));
  return power ? `${(n / 1024 ** power).toFixed(1)} ${'KMGTPE'[power - 1]}iB` : `${n} B`;
}

export const count = (n, one, many = `${one}s`) => `${n.toLocaleString('en')} ${n === 1 ? one : many}`;
