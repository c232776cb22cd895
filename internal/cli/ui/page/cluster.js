// The view of the cluster: its health, nodes, groups, lag, space, rebalancing and backup.
import {badge, bytes, card, count, el, table} from './lib.js';
import {clock} from './time.js';

const list = nodes => (nodes ?? []).join(', ');
const size = nodes => nodes?.length ?? 0;
const serves = g => g.namespace || g.shards > 0;

function nodeState(n, c) {
  if (!c.node) return n.connected ? badge('connected') : badge('not connected', 'warn'); // a client without a home
  const notes = [n.leaving && 'leaving', n.slow && `slow ${n.slow}`, n.full && 'disk full'].filter(Boolean);
  let main = badge('down', 'bad');
  if (n.lost) main = badge('lost', 'bad');
  else if (n.demoted) main = badge('learner', 'warn');
  else if (n.expected) main = badge('joining', 'warn');
  else if (n.connected) main = n.in_view ? badge('up', 'good') : badge('not in the view', 'warn');
  return [main, ...notes.flatMap(note => [' ', badge(note, 'warn')])];
}

function groupState(g) {
  if (!g.view) return badge('forming', 'warn');
  if (g.unavailable) return badge('not answering', 'bad');
  if (g.retired) return badge('retired');
  if (size(g.members) < size(g.nodes)) return badge(`${size(g.members)} of ${size(g.nodes)} running`, 'warn');
  if (serves(g) && size(g.members) < g.due) return badge(`${size(g.members)} of ${g.due} copies`, 'warn');
  return serves(g) && !g.free_bytes ? badge('full', 'bad') : badge('ok', 'good');
}

const nodeRow = c => n => [
  `${n.node}${n.node === c.node ? ' (reporting)' : ''}`, n.host || '–', nodeState(n, c), n.address,
  n.zone || '–', n.transport || '–',
  n.in_view || n.demoted ? `${n.lag_seconds.toFixed(1)} s` : '–',
  n.total_bytes ? [
    el('meter', {max: n.total_bytes, high: 0.9 * n.total_bytes, value: n.total_bytes - n.free_bytes,
      'aria-label': 'Used'}),
    `${bytes(n.free_bytes)} free of ${bytes(n.total_bytes)}`,
  ] : '–',
];

const moment = time => clock(String(Math.floor(Date.parse(time) / 1000)));

const backupState = b => b.latest ? `up to ${clock(String(Math.floor(b.latest / 1e9)))}` : 'nothing to restore yet';

const problemRow = p => [
  badge(p.verdict, p.verdict === 'degraded' ? 'warn' : 'bad'), p.summary, p.since ? moment(p.since) : '–', p.next,
];

const groupRow = g => [
  String(g.group), groupState(g), list(g.nodes) + (list(g.nodes) === list(g.wanted) ? '' : ` → ${list(g.wanted)}`),
  [g.namespace && 'namespace', g.shards && count(g.shards, 'shard')].filter(Boolean).join(', ') || 'membership',
  serves(g) && !g.unavailable ? bytes(g.free_bytes) : '–',
];

function moveRow(m) {
  const total = Math.max(m.bytes, m.copied, 1);
  return [`group ${m.from}`, `group ${m.to}`, String(size(m.subgroups)),
    [el('progress', {max: total, value: String(m.copied)}), `${bytes(m.copied)} of about ${bytes(total)}`]];
}

export async function cluster(_, get) {
  const c = await get('cluster'), nodes = c.nodes ?? [], groups = c.groups ?? [], r = c.rebalancing;
  const figure = (title, value, note) => el('div', {class: 'card'},
    el('span', {class: 'dim'}, title), el('strong', {}, value), el('span', {class: 'dim'}, note));
  const {verdict, since, summary, problems} = c.health;
  const incomplete = verdict === 'unavailable' || problems.some(p => p.kind === 'copies-missing');
  const progress = r && !r.stalled ? `${bytes(r.bytes)} to move` : r || incomplete ? 'waiting for nodes' : 'settled';
  const copies = Math.min(...groups.filter(serves).map(g => g.unavailable ? 0 : size(g.members)));
  const section = (title, headings, rows) => card(el('h2', {}, title), table(headings, rows));
  return el('div', {id: 'cluster'},
    c.reason && el('p', {class: 'notice'}, c.reason),
    el('div', {class: 'figures'},
      figure(`Cluster ${c.cluster}`, verdict, since ? `since ${moment(since)}` : summary),
      figure('Nodes', `${nodes.filter(n => n.connected).length} of ${nodes.length} ${c.node ? 'up' : 'connected'}`,
        c.replicas && `${Math.min(copies, c.replicas)} of ${count(c.replicas, 'replica')} current`),
      figure('Space for new data', ...c.total_bytes ? [bytes(c.free_bytes), `of ${bytes(c.total_bytes)}`] : ['–']),
      c.replicas && figure('Rebalancing', progress,
        r ? `${count(r.subgroups, 'subgroup')}; ${count(r.groups, 'group')} changing replicas` : 'nothing to move'),
      c.backup && figure('Backup', backupState(c.backup), c.backup.target)),
    problems.length && section('Problems', ['Verdict', 'Problem', 'Since', 'Next'], problems.map(problemRow)),
    section('Nodes', ['Node', 'Host', 'State', 'Address', 'Zone', 'Link', 'Lag', 'Disk'], nodes.map(nodeRow(c))),
    groups.length && section('Groups', ['Group', 'State', 'Replicas', 'Serves', 'Free'], groups.map(groupRow)),
    size(r?.moves) > 0 && section('Moves', ['From', 'To', 'Subgroups', 'Copied'], r.moves.map(moveRow)));
}
