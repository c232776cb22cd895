// Draws the plot of activity: its bars, the ticks below them and the snapshots above them.
import {$, choose, count, el, label} from './lib.js';
import {clock, ticks} from './time.js';

const tickWidth = 90, markWidth = 160; // the pixels that a label may take

// shareOf returns where a time lies in the plot, from 0 at the left edge to 1 at the right one.
export const shareOf = ({from, to}, time) => (time - from) / (to - from);

export function drawPlot(activity, snapshots) {
  const {from, to, newest, counts, gaps} = activity;
  const most = Math.max(1, ...counts), total = counts.reduce((a, b) => a + b, 0);
  $('plot').replaceChildren(...counts.map(n => {
    const bar = el('div');
    bar.style.height = n ? `${Math.max(6, 100 * Math.sqrt(n / most))}%` : '0';
    return bar;
  }));
  const changes = count(total, 'change') + (gaps ? ' (others may be lost)' : '');
  $('period').textContent = $('plot').ariaLabel = `${changes} from ${clock(from)} to ${newest ? 'now' : clock(to)}`;

  const width = $('axis').clientWidth;
  const locate = (items, margin) => items.map(item => ({...item, x: width * shareOf(activity, item.at)}))
    .filter(({x}) => x >= margin && x <= width - margin);
  $('axis').replaceChildren(...locate(ticks(Number(from), Number(to), width / tickWidth), tickWidth / 4).map(tick));
  const marked = locate(snapshots, 0);
  $('marks').replaceChildren(...marked.map((s, i) => mark(s, marked[i - 1], marked[i + 1], width)));
}

export function erasePlot(reason) {
  for (const id of ['plot', 'axis', 'marks']) $(id).replaceChildren();
  $('period').textContent = `No plot of activity: ${reason}`;
}

function tick({x, text}) {
  const e = el('span', {}, text);
  e.style.left = `${x}px`;
  return e;
}

// mark returns the flag of a snapshot. It points to the side with more room, if the right one is tight.
function mark({name, at, x}, previous, next, width) {
  const left = previous ? (x - previous.x) / 2 : x, right = next ? (next.x - x) / 2 : width - x;
  const flipped = right < markWidth && left > right;
  const flag = el('button', {
    class: flipped && 'flipped', title: `Snapshot ${label(name)}, ${clock(at)}`, 'data-at': at, click: () => choose(at),
  }, el('span', {}, label(name)));
  flag.style.left = `${x}px`;
  flag.style.maxWidth = `${Math.min(markWidth, flipped ? left : right)}px`;
  return flag;
}
