// The plot of activity and the slider over it. Position i of the slider is the end of bar i, so it
// shows the changes of the bars to its left. The last position is the present.
import {$, adjust, call, clock, count, el, nanos, refresh, state, timeOf} from './lib.js';

const settleAfter = 80; // milliseconds without a move of the slider before the view follows
const slider = $('slider');
let activity = null; // {from, to, counts}
let loaded, loading, moving, at = '';

// showTimeline shows the moment of s, and loads the activity below its path if that has changed.
export async function showTimeline(s, reload) {
  if (!moving) at = s.at;
  showMoment();
  const span = $('span').value, key = `${span}/${s.path}`;
  if (key === loaded && !reload) return;
  loaded = key;
  loading?.abort();
  const {signal} = loading = new AbortController();
  try {
    activity = await call('activity', {path: s.path, span}, {signal});
    showPlot();
  } catch (error) {
    if (signal.aborted) return;
    activity = loaded = null;
    $('plot').replaceChildren();
    $('axis').replaceChildren(`No plot of activity: ${error.message}`);
  }
  showMoment();
}

function timeAt(position) {
  const from = nanos(activity.from), to = nanos(activity.to);
  return timeOf(from + (to - from) * BigInt(position) / BigInt(activity.counts.length));
}

function showPlot() {
  const {counts} = activity, most = Math.max(1, ...counts), total = counts.reduce((a, b) => a + b, 0);
  $('plot').replaceChildren(...counts.map(n => {
    const bar = el('div');
    bar.style.height = n ? `${Math.max(6, 100 * Math.sqrt(n / most))}%` : '0';
    return bar;
  }));
  const changes = count(total, 'change') + (activity.gaps ? ' (others may be lost)' : '');
  $('plot').ariaLabel = `${changes} since ${clock(activity.from)}`;
  $('axis').replaceChildren(...[clock(activity.from), changes, 'now'].map(text => el('span', {}, text)));
  slider.max = counts.length;
}

function showMoment() {
  $('moment').value = slider.ariaValueText = at ? clock(at) : 'Now';
  $('moment').classList.toggle('past', at !== '');
  slider.disabled = $('earlier').disabled = $('later').disabled = !activity;
  if (!activity) return;
  const bars = activity.counts.length, share = (at - activity.from) / (activity.to - activity.from);
  // Retention may round a time down. The slider stays where the user has put it, or keys could not
  // move it past a gap between retained moments.
  if (!moving && state().at !== timeAt(slider.value)) {
    slider.value = isNaN(share) || !at ? bars : Math.min(bars - 1, Math.ceil(share * bars));
  }
  [...$('plot').children].forEach((bar, i) => bar.classList.toggle('after', i >= slider.valueAsNumber));
}

function moveTo(position) {
  slider.value = position;
  at = position < activity.counts.length ? timeAt(position) : '';
  clearTimeout(moving);
  moving = setTimeout(() => {
    moving = null;
    adjust({at, offset: ''});
  }, settleAfter);
  showMoment();
}

slider.addEventListener('input', () => moveTo(slider.valueAsNumber));
$('earlier').addEventListener('click', () =>
  moveTo(Math.max(0, activity.counts.findLastIndex((n, i) => n && i < slider.valueAsNumber))));
$('later').addEventListener('click', () => {
  const next = activity.counts.findIndex((n, i) => n && i >= slider.valueAsNumber);
  moveTo(next < 0 ? activity.counts.length : next + 1);
});
$('now').addEventListener('click', () => {
  adjust({at: '', offset: ''});
  refresh();
});
$('span').addEventListener('change', refresh);
$('time').addEventListener('input', () => $('time').setCustomValidity(''));
$('jump').addEventListener('submit', async event => {
  event.preventDefault();
  try {
    adjust({...await call('time', {at: $('time').value.trim()}), offset: ''});
  } catch (error) {
    $('time').setCustomValidity(error.hint ? `${error.message}. Hint: ${error.hint}` : error.message);
    $('time').reportValidity();
  }
});
