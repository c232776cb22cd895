package sim

import (
	"bytes"
	"context"
	"hash/fnv"
	"math/rand/v2"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/nvm/nvmtest"
	"dfs/shards/repair"
)

// reads checks W7, W8 and the guarantee of Sync (W4).
type reads struct {
	w        *world
	seen     int           // prefix of the order that a call or read has observed
	answered hlc.Timestamp // highest timestamp of any historical read
	answers  []answer      // sample of historical read results
}

// answer is the digest that a historical read returned.
type answer struct {
	sub  ids.Subgroup
	at   hlc.Timestamp
	hash uint64
}

const maxAnswers = 64

// observe records that all later reads must see the first pos operations.
func (r *reads) observe(pos int) {
	if pos > r.seen {
		r.seen = pos
		r.checkCaches(pos)
	}
}

// forget discards the observations of operations that were lost.
func (r *reads) forget(pos int, from hlc.Timestamp) {
	r.seen = min(r.seen, pos)
	retained := r.answers[:0]
	for _, a := range r.answers {
		if a.at < from {
			retained = append(retained, a)
		}
	}
	r.answers = retained
}

// checkLatest checks a current read. When the read started, floor operations had been observed and
// serving was the newest active view. A delayed node may complete the read in that view even if the
// cluster has since moved on.
func (r *reads) checkLatest(
	m *machine, sub ids.Subgroup, reader index.Reader, floor int, serving ids.ViewID, rng *rand.Rand,
) {
	for i := m.pos; i < floor; i++ {
		if e := &r.w.order.entries[i]; e.sub == sub {
			r.w.fail("W7: node %d served subgroup %d with %d operations, but operation %d completed before the read",
				m.id, sub, m.pos, i)
		}
	}
	if m.ringView < serving {
		r.w.fail("W3: node %d served a current read in view %d, but view %d was active before the read",
			m.id, m.ringView, serving)
	}
	r.w.serving = max(r.w.serving, m.ringView)
	if m.diverged {
		return // the read completed before a view without m started
	}
	r.compare("W7", m, sub, reader, r.w.order.timeAt(m.pos), rng)
	r.history(m, sub, rng)
	r.observe(m.pos)
}

// checkAt checks a historical read, and may save its digest for later comparison.
func (r *reads) checkAt(m *machine, sub ids.Subgroup, reader index.Reader, t hlc.Timestamp, rng *rand.Rand) {
	r.answered = max(r.answered, t)
	r.w.order.served(m)
	if !m.retains(t) {
		r.w.count.stale++
		return // a real reader would get ESTALE
	}
	r.w.workload.lastRead = t
	if pos := r.w.order.upTo(t); m.pos < pos {
		r.w.fail("W8: node %d served a read at %d with %d operations, want %d", m.id, int64(t), m.pos, pos)
	}
	r.compare("W8", m, sub, reader, t, rng)
	known := slices.ContainsFunc(r.answers, func(a answer) bool { return a.sub == sub && a.at == t })
	if !known && rng.IntN(4) > 0 || !m.untrimmed(t) {
		return
	}
	hash := digest(sub, reader)
	for _, a := range r.answers {
		if a.sub == sub && a.at == t && a.hash != hash {
			r.w.fail("W8: node %d returned digest %x for subgroup %d at %d, an earlier read returned %x",
				m.id, hash, sub, int64(t), a.hash)
		}
	}
	if known {
		return
	}
	if a := (answer{sub, t, hash}); len(r.answers) < maxAnswers {
		r.answers = append(r.answers, a)
	} else {
		r.answers[rng.IntN(maxAnswers)] = a
	}
}

// pinHolder is the mount in whose name the workload pins timestamps.
const pinHolder = 1

// retains reports whether t is retained or pinned.
func (m *machine) retains(t hlc.Timestamp) bool {
	names := m.node.Applied(ids.Namespace)
	return retain.RulesOf(names).WithPinsOf(pinHolder).Preserves(t)
}

// checkRejected checks that a historical read was rejected for a valid reason.
func (r *reads) checkRejected(m *machine, t hlc.Timestamp, err error) {
	entries := r.w.order.entries[:m.pos]
	switch errs.KindOf(err) {
	case errs.Future:
		if t <= m.physical() {
			r.w.fail("W8: node %d rejected %d as in the future, but its clock is at %d",
				m.id, int64(t), int64(m.physical()))
		}
	case errs.BeforeBeginning:
		if len(entries) > 0 && t >= entries[0].time {
			r.w.fail("W8: node %d rejected %d as before the first operation, which is at %d",
				m.id, int64(t), int64(entries[0].time))
		}
	default:
		r.w.fail("W8: node %d cannot read at %d: %v", m.id, int64(t), err)
	}
}

// digest hashes the state of a subgroup.
func digest(sub ids.Subgroup, r index.Reader) uint64 {
	if sub == ids.Namespace {
		return namespace.Digest(r)
	}
	return contents.Digest(r)
}

// compare checks a reader against the model at a timestamp. It compares one random directory or
// file, and sometimes the whole subgroup.
func (r *reads) compare(
	invariant string, m *machine, sub ids.Subgroup, got index.Reader, at hlc.Timestamp, rng *rand.Rand,
) {
	r.w.order.run(r.w.order.upTo(at))
	want := r.w.order.model.at(sub, at)
	if rng.IntN(6) == 0 && m.untrimmed(at) {
		if a, b := digest(sub, got), digest(sub, want); a != b {
			r.w.fail("%s: node %d has digest %x of subgroup %d at %d, the model %x",
				invariant, m.id, a, sub, int64(at), b)
		}
	}
	if sub == ids.Namespace {
		dir := r.w.workload.dir(rng)
		intact := m.intact(dir, at)
		namespace.List(want, dir, "", func(_ string, ino ids.Ino, _ namespace.Type) bool {
			intact = intact && m.intact(ino, at)
			return intact
		})
		if a, b := listing(got, dir), listing(want, dir); intact && a != b {
			r.w.fail("%s: node %d lists directory %d at %d as %x, the model as %x",
				invariant, m.id, dir, int64(at), a, b)
		}
		return
	}
	r.compareFile(invariant, m, got, want, r.w.workload.file(rng), at)
}

// compareFile checks the contents of a file at a timestamp, unless they were thinned.
func (r *reads) compareFile(invariant string, m *machine, got, want index.Reader, ino ids.Ino, at hlc.Timestamp) {
	if !m.intact(ino, at) {
		return
	}
	var asked []*repair.DataRead
	a := readPieces(got, ino, func(p contents.Piece, buf []byte) {
		asked = append(asked, m.node.Data().ReadDataAsync(p.LSN, int(p.Off), buf))
	})
	b := bytes.Join(readPieces(want, ino, func(p contents.Piece, buf []byte) {
		copy(buf, r.w.order.entries[p.LSN-1].data[p.Off:])
	}), nil)
	m.wake()
	faulty := m.diskFaulty || r.w.faults.on
	m.await("data", func() bool {
		return !slices.ContainsFunc(asked, func(d *repair.DataRead) bool { return !d.Ready() })
	}, func() {
		if !m.retains(at) || !m.intact(ino, at) {
			r.w.count.stale++
			return
		}
		for _, d := range asked {
			if err := d.Wait(context.Background()); err != nil {
				if kind := errs.KindOf(err); (faulty || m.diskFaulty) && kind == errs.Corrupt && r.w.rots {
					r.w.count.failedReads++
					return
				}
				if errs.KindOf(err) == errs.Stale && slices.ContainsFunc(r.w.machines, func(o *machine) bool {
					return o.up() && !(retain.RulesOf(o.node.Applied(ids.Namespace)).Preserves(at) && o.intact(ino, at))
				}) {
					r.w.count.stale++ // another node has already discarded the timestamp
					return
				}
				r.w.fail("%s: node %d reads file %d at %d: %v", invariant, m.id, ino, int64(at), err)
			}
		}
		if a := bytes.Join(a, nil); !bytes.Equal(a, b) {
			r.w.fail("%s: node %d reads file %d at %d as %d bytes, the model as %d other bytes",
				invariant, m.id, ino, int64(at), len(a), len(b))
		}
	})
}

// history checks a node's versions of one random key against the model.
func (r *reads) history(m *machine, sub ids.Subgroup, rng *rand.Rand) {
	r.w.order.run(m.pos)
	t := r.w.order.model.table(sub)
	if len(t.keys) == 0 {
		return
	}
	key := pick(rng, t.keys...)
	past, newest := t.versions[key], r.w.order.timeAt(m.pos)
	for len(past) > 0 && past[len(past)-1].at > newest {
		past = past[:len(past)-1]
	}
	var known []value
	m.index.History(sub, []byte(key), func(since hlc.Timestamp, val []byte, deleted bool) bool {
		known = append(known, value{since, bytes.Clone(val), deleted})
		return true
	})
	slices.Reverse(known)
	retained := m.retainedFor(sub, []byte(key))
	want, got := visibleVersions(past, retained), visibleVersions(known, retained)
	if !slices.EqualFunc(want, got, func(a, b value) bool {
		return a.at == b.at && a.deleted == b.deleted && (a.deleted || sameValue(sub, key, a.bytes, b.bytes))
	}) {
		r.w.fail("W8: node %d: history of key %x in subgroup %d is %v, want %v", m.id, key, sub, got, want)
	}
}

// visibleVersions returns the versions of a key that are visible at a retained timestamp, oldest
// first. It omits deletions that do not follow a visible value.
func visibleVersions(past []value, retained retention.Retained) (all []value) {
	for i, v := range past {
		until := hlc.Latest
		if i+1 < len(past) {
			until = past[i+1].at
		}
		if retained.Any(v.at, until) && !(v.deleted && (len(all) == 0 || all[len(all)-1].deleted)) {
			all = append(all, v)
		}
	}
	return all
}

// sameValue compares two index values, ignoring LSNs, which differ between nodes.
func sameValue(sub ids.Subgroup, key string, a, b []byte) bool {
	x, err1 := contents.DecodeExtent([]byte(key), a)
	y, err2 := contents.DecodeExtent([]byte(key), b)
	if sub == ids.Namespace || err1 != nil || err2 != nil {
		return bytes.Equal(a, b)
	}
	return x.Len == y.Len && x.Off == y.Off
}

// listing hashes a directory's entries and their inodes.
func listing(r index.Reader, dir ids.Ino) uint64 {
	h := fnv.New64a()
	namespace.List(r, dir, "", func(name string, ino ids.Ino, t namespace.Type) bool {
		h.Write([]byte(name))
		if n, err := namespace.Stat(r, ino); err == nil {
			h.Write(n.Encode())
		} else {
			h.Write([]byte{byte(t), 0xff})
		}
		return true
	})
	return h.Sum64()
}

// readPieces reads up to 64 KiB of a file.
func readPieces(r index.Reader, ino ids.Ino, read func(contents.Piece, []byte)) (all [][]byte) {
	contents.Map(r, ino, 0, 64<<10, func(p contents.Piece) bool {
		buf := make([]byte, p.Len)
		if !p.Hole {
			read(p, buf)
		}
		all = append(all, buf)
		return true
	})
	return all
}

// synced checks a completed Sync. When it started, m had submitted counter operations and applied
// the first pos entries.
func (r *reads) synced(m *machine, counter uint64, pos int, rng *rand.Rand) {
	o := r.w.order
	if counter > 0 {
		at, ok := o.position[opID{m.id, m.incarnation, counter}]
		if !ok {
			r.w.fail("W4: a Sync on node %d completed before its operation %d", m.id, counter)
			return
		}
		pos = max(pos, at+1)
	}
	o.durable = max(o.durable, pos)
	view := r.w.views[m.ringView]
	for _, peer := range r.w.machines {
		if view.Rank(peer.id) < 0 || m.wedged && peer.ringView != m.ringView {
			continue // not a member, or it failed before the view could open
		}
		peer.claimed = max(peer.claimed, pos)
		if rng.IntN(8) == 0 {
			r.persisted("W4", peer, pos)
		}
	}
}

// persisted checks that the first pos entries on m's disk would survive any power failure.
func (r *reads) persisted(invariant string, m *machine, pos int) {
	last, _ := m.reopen(m.disk.Crash(rand.New(nvmtest.DurableOnly{}))).Last()
	if have := r.w.order.ofVersion(last); have < pos {
		r.w.fail("%s: node %d has persisted %d operations, but %d were reported", invariant, m.id, have, pos)
	}
}
