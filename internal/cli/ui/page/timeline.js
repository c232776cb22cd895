// The controls that choose the moment and the period of the plot. Position i of the slider is the end
// of bar i, so it shows the changes of the bars to its left.
import {$, call, choose, el, label, refresh, state} from './lib.js';
import {drawPlot, erasePlot, shareOf} from './plot.js';
import {clock, nanos, stampedMoment, timeOf, zone} from './time.js';

const settleAfter = 80; // milliseconds without a move of the slider or the wheel before the page follows
const zoomStep = 3, shortestSpan = 0.1; // a factor, and seconds
const slider = $('slider');

let at = ''; // the moment, which is ahead of the address while the slider moves
let period = {span: 0, end: 0}; // that the user wants, in seconds; zeros are all history and the present
let activity = null, snapshots = []; // that the plot shows
let loadedPath, loading, moving;

// showTimeline shows the moment of s, and loads the activity below its path if that has changed.
export function showTimeline(s, reload) {
  const jumped = !moving && at !== s.at;
  if (jumped) at = s.at;
  if (jumped && activity && !inSight()) {
    showPeriod(period.span, at ? Number(at) + period.span / 2 : 0);
  } else if (reload || s.path !== loadedPath) {
    load();
  }
  showMoment();
}

async function load() {
  loading?.abort();
  const {signal} = loading = new AbortController(), path = loadedPath = state().path;
  const millis = seconds => Math.round(seconds * 1000);
  try {
    [activity, snapshots] = await Promise.all([
      call('activity', {path, span: millis(period.span), end: millis(period.end)}, {signal}),
      call('snapshots', {path}, {signal}),
    ]);
    if (activity.newest) period.end = 0; // follow the present from now on
    if (activity.newest && activity.oldest && $('span').value === 'zoomed') $('span').value = period.span = 0;
    slider.max = activity.counts.length;
    drawPlot(activity, snapshots);
  } catch (error) {
    if (signal.aborted) return;
    [activity, snapshots, loadedPath] = [null, [], null];
    erasePlot(error.message);
  }
  showControls();
  showMoment();
}

function showControls() {
  slider.disabled = $('earlier').disabled = $('later').disabled = $('zoom-in').disabled = !activity;
  $('pan-left').disabled = !activity || activity.oldest;
  $('pan-right').disabled = !activity || activity.newest;
  $('zoom-out').disabled = $('pan-left').disabled && $('pan-right').disabled;
  $('snapshots').hidden = !snapshots.length;
  $('snapshots').replaceChildren(el('option', {hidden: true}, 'Snapshots'),
    ...snapshots.toReversed().map(s => el('option', {value: s.at}, label(s.name))));
}

// inSight reports whether the moment lies in the period of the plot.
const inSight = () => at ? shareOf(activity, at) >= 0 && shareOf(activity, at) <= 1 : activity.newest;

function timeAt(position) {
  const from = nanos(activity.from), to = nanos(activity.to), bars = activity.counts.length;
  return position === bars && activity.newest ? '' : timeOf(from + (to - from) * BigInt(position) / BigInt(bars));
}

function showMoment() {
  $('moment').value = slider.ariaValueText = at ? clock(at) : 'Now';
  $('moment').classList.toggle('past', at !== '');
  if (!activity) return;
  const bars = activity.counts.length, share = shareOf(activity, at);
  // Retention may round a time down. The slider stays where the user has put it, or keys could not
  // move it past a gap between retained moments.
  if (!moving && state().at !== timeAt(slider.valueAsNumber)) {
    slider.value = isNaN(share) || !at ? bars : Math.min(bars - 1, Math.ceil(share * bars));
  }
  slider.classList.toggle('outside', !inSight());
  [...$('plot').children].forEach((bar, i) => bar.classList.toggle('after', i >= slider.valueAsNumber));
  for (const mark of $('marks').children) mark.ariaCurrent = mark.dataset.at === at ? 'true' : null;
  $('snapshots').selectedIndex = Math.max(0, [...$('snapshots').options].findIndex(option => option.value === at));
}

function moveTo(position) {
  slider.value = position;
  at = timeAt(position);
  clearTimeout(moving);
  moving = setTimeout(() => {
    moving = null;
    choose(at);
  }, settleAfter);
  showMoment();
}

function showPeriod(span, end) {
  period = {span, end};
  $('span').value = span ? 'zoomed' : 0;
  load();
}

// zoom multiplies the span of the plot by a factor. The time at a share of its width stays in place.
function zoom(factor, share) {
  const old = activity.to - activity.from, span = Math.max(shortestSpan, old * factor);
  showPeriod(span, share === 1 && activity.newest ? 0 : Number(activity.to) + (1 - share) * (span - old));
}

const zoomAtMoment = factor => zoom(factor, !inSight() ? 0.5 : at ? shareOf(activity, at) : 1);

// pan moves the period by a share of its span.
function pan(share) {
  const span = activity.to - activity.from;
  showPeriod(span, Number(activity.to) + share * span);
}

// The turns of the wheel add up until it rests, because each new period takes a request.
let turned = 0, turning;
$('track').addEventListener('wheel', event => {
  event.preventDefault();
  turned += event.deltaY;
  clearTimeout(turning);
  turning = setTimeout(() => {
    const {left, width} = slider.getBoundingClientRect();
    if (activity) zoom(2 ** (turned / 200), (event.clientX - left) / width);
    turned = 0;
  }, settleAfter);
}, {passive: false});
$('zoom-in').addEventListener('click', () => zoomAtMoment(1 / zoomStep));
$('zoom-out').addEventListener('click', () => zoomAtMoment(zoomStep));
$('pan-left').addEventListener('click', () => pan(-0.5));
$('pan-right').addEventListener('click', () => pan(0.5));
$('span').addEventListener('change', () => {
  period = {span: Number($('span').value), end: 0};
  load();
});
new ResizeObserver(() => {
  if (activity) drawPlot(activity, snapshots);
  showMoment();
}).observe($('axis'));

slider.addEventListener('input', () => moveTo(slider.valueAsNumber));
$('earlier').addEventListener('click', () =>
  moveTo(Math.max(0, activity.counts.findLastIndex((n, i) => n && i < slider.valueAsNumber))));
$('later').addEventListener('click', () => {
  const next = activity.counts.findIndex((n, i) => n && i >= slider.valueAsNumber);
  moveTo(next < 0 ? activity.counts.length : next + 1);
});
$('now').addEventListener('click', () => {
  period.end = 0;
  choose('');
  refresh();
});
$('snapshots').addEventListener('change', () => choose($('snapshots').value));
$('time').addEventListener('input', () => $('time').setCustomValidity(''));
$('jump').addEventListener('submit', async event => {
  event.preventDefault();
  const text = $('time').value.trim();
  try {
    choose(stampedMoment(text) ?? (await call('time', {at: text, path: state().path, zone})).at);
  } catch (error) {
    $('time').setCustomValidity(error.hint ? `${error.message}. Hint: ${error.hint}` : error.message);
    $('time').reportValidity();
  }
});
showControls();
