// The search by name below a directory: among the files of the chosen moment, and among deleted ones.
import {$, el, empty, errorBox, href, notice, state} from './lib.js';
import {deletedTable, filesTable, frame, omissions} from './directory.js';
import {clock} from './time.js';

const settleAfter = 300; // milliseconds without a key before the search starts
const field = $('search');
let typing;

export const search = (s, get, info) => frame(s, [], () => Promise.all([
  results('found', s.at ? `Matches at ${clock(s.at)}` : 'Matches now', get('search', s), filesTable(s, info)),
  results('found-deleted', 'Deleted matches', get('search-deleted', s), deletedTable(s, info)),
]));

async function results(id, heading, request, tabulate) {
  const show = found => [
    found.partial && notice('The search stopped early. Type more of the name, or search in a subdirectory.'),
    omissions(found), found.items.length ? tabulate(found.items) : empty('None found.'),
  ];
  return el('section', {id}, el('h2', {class: 'heading'}, heading), await request.then(show, errorBox));
}

// showSearch puts the text of s into the field, unless the user is ahead of it.
export function showSearch(s) {
  if (!typing) field.value = s.name;
}

// start searches the directory in view, or that of the file in view. Back leaves the search in one step.
function start() {
  clearTimeout(typing);
  typing = null;
  const {view, path, at} = state(), name = field.value;
  const to = href({view: name && 'search', path: view === 'file' ? path.replace(/\/?[^/]*$/, '') : path, at, name});
  if (view === 'search') location.replace(to);
  else location.assign(to);
}

field.addEventListener('input', () => {
  clearTimeout(typing);
  typing = setTimeout(start, settleAfter);
});
$('search-form').addEventListener('submit', event => {
  event.preventDefault();
  start();
});
