// Times, and how the page writes them. It shows and reads them in the same zone, that of the browser.
//
// A time is a string of Unix seconds with nine decimals, which a number cannot hold; '' is now.
import {el} from './lib.js';

export const minute = 60, hour = 60 * minute, day = 24 * hour;

export let zone = Intl.DateTimeFormat().resolvedOptions().timeZone ?? 'UTC';

// useUTC is for a browser whose zone the server does not know, and so could not read times in.
export function useUTC() {
  zone = 'UTC';
}

export function nanos(time) {
  const [seconds, fraction = ''] = time.split('.');
  return BigInt(seconds + fraction.padEnd(9, '0'));
}
export const timeOf = ns => `${ns / 1000000000n}.${String(ns % 1000000000n).padStart(9, '0')}`;

// offsetAt returns how many seconds the zone was ahead of UTC.
const offsetAt = seconds => zone === 'UTC' ? 0 : -new Date(seconds * 1000).getTimezoneOffset() * minute;

const formatUTC = seconds => new Date(Math.round(seconds * 1000)).toISOString().replace('T', ' ');

// clock formats a time as 2026-11-22 10:42:07. It adds the offset to a reading that occurs twice
// because the clocks go back, so that the time field accepts every result.
export function clock(time) {
  const seconds = Number(String(time).split('.')[0]);
  if (isNaN(new Date(seconds * 1000))) return time;
  const offset = offsetAt(seconds), text = formatUTC(seconds + offset).slice(0, 19);
  const repeated = [offsetAt(seconds - day), offsetAt(seconds + day)]
    .some(other => other !== offset && offsetAt(seconds + offset - other) === other);
  return repeated ? `${text} ${offset < 0 ? '-' : '+'}${formatUTC(Math.abs(offset)).slice(11, 16)}` : text;
}

// stamp shows the time of a change, and remembers the exact moment that shows its result.
export const stamp = (time, moment = time) => el('time', {'data-at': moment}, clock(time));

// stampedMoment returns the moment of the first stamp in view with a text. The text lacks the fraction of
// the second, so taken literally it would select the state before the change.
export const stampedMoment = text =>
  [...document.querySelectorAll('#view time')].find(e => e.textContent === text)?.dataset.at;

export const longDate = time => new Date(time * 1000).toLocaleDateString('en', {dateStyle: 'full', timeZone: zone});

const tickSteps = [
  0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 15, 30,
  ...[1, 2, 5, 10, 15, 30].map(n => n * minute),
  ...[1, 2, 3, 6, 12].map(n => n * hour),
  ...[1, 2, 7, 14, 28, 91, 182, 364, 1820].map(n => n * day),
];

// ticks returns up to about most round readings of the clock between two Unix seconds, each as {at, text}.
export function ticks(from, to, most) {
  const step = tickSteps.find(step => (to - from) / step <= most) ?? tickSteps.at(-1), found = [];
  // If the clocks change within the period, each offset has its own round readings.
  const offsets = new Set([0, 0.25, 0.5, 0.75, 1].map(share => offsetAt(from + share * (to - from))));
  for (const offset of offsets) {
    for (let n = Math.ceil((from + offset) / step); n * step - offset <= to; n++) {
      const at = n * step - offset;
      if (offsetAt(at) === offset) found.push({at, text: tickText(n * step, step)});
    }
  }
  return found;
}

function tickText(reading, step) {
  const [date, time] = formatUTC(reading).split(' ');
  if (reading % day === 0) return date;
  return time.slice(0, step < 1 ? '10:42:07.25'.length : step < minute ? '10:42:07'.length : '10:42'.length);
}
