package shards

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// Fetching brings a log up to the end of another's: between two views, or with a view that goes on without
// this node. The fetcher asks for a piece after the last version it has, with the data of the shards that it is to keep;
// the source answers with the records as it has them, that data or none with them. What then lacks of data this node gets
// afterwards (see fill.go).
//
//	request  number u64 | order u16 | after u64 | its timestamp u64 | a bit for each subgroup whose data is wanted
//	reply    number u64 | order u16 | after u64 | kind u8 | records, or the version to cut to u64
//
// The number is that of the ballot whose sources answer when their own logs are complete; 0 is answered by a member of an
// open view with what it has. Sources are asked in turn, and one that does not answer is passed over. They read their logs beside their steps. There is
// one request on its way at a time, so the fetcher's speed bounds the sources. What one sends that was passed over is taken too, and the
// next source is waited for longer: on a slow link all may be late. A reply that does not go on where the log ends is ignored: a node
// may have lost that end since it asked.
//
// What came is made durable beside. When that and the fetching took long, so that the others have done much meanwhile, who
// catches up goes on before it says that it has: what it lacks then is fetched while everyone waits. That it comes to the end of logs that
// grow meanwhile the members see to (headway.go).
//
// A log may end in operations that nobody else has and that were persisted nowhere else: their node was away when all
// others started again. The source then names the last version that both have, and the fetcher stops with a
// CutError. If the source has nothing behind it either, the next view is to begin there, and it may still come to nothing: somebody may come back
// who has what this node alone has. So it takes part as if its log ended there, and stops when that view is to be installed.

// The kinds of replies.
const (
	replyMore = 0 // there is more to ask for
	replyLast = 1 // that was all
	replyCut  = 2 // the fetcher's log does not belong to the order beyond a version
	replyCopy = 3 // too much lacks: the whole state is to be had (see transfer.go)
	replyEnds = 4 // as replyCut, and the version is the last one
	replyPast = 5 // the source has another operation of that version
)

// CutError is why a node stops whose log must be cut after a version before it starts again.
type CutError struct{ After ids.Version }

func (e *CutError) Error() string {
	return fmt.Sprintf("operations after version %v were lost by all other nodes; the log is to be cut there", e.After)
}

// piece is about how many bytes of records a reply carries.
const piece = 1 << 20

const fetchHead = 8 + 2 + 8
const (
	requestHead = fetchHead + 8
	replyHead   = fetchHead + 1
)

const (
	fetchTurn     = 32                    // pieces from one source: it has to look for the place of the first one
	fetchSync     = 16                    // pieces that are made durable together
	fetchPatience = 2 * time.Second       // then another source is asked, if there is one; longer when pieces take long
	fetchOnly     = 10 * fetchPatience    // then the only one is asked again; it is not to send twice what is on a slow link
	mostPatience  = time.Minute           // for a source that is linked and silent
	fetchSoon     = 20 * time.Millisecond // who has caught up within that has
	fetchRounds   = 8                     // at most, before it says so though others write as fast as it fetches
)

// fetch is what this node is getting.
type fetch struct {
	number  uint64
	sources []ids.NodeID   // the first is asked
	pieces  int            // that it has sent
	asked   time.Duration  // when it was
	wait    time.Duration  // so long for it, if that is more than usual
	order   int            // the order being fetched; those before are complete
	ahead   bool           // this is to catch up with a view that goes on
	rounds  int            // of catching up
	began   time.Duration  // the last of them
	came    bool           // all has
	end     versionlog.LSN // of the log then
}

// fetchPlace is where in the log a peer's next request goes on.
type fetchPlace struct {
	order int
	after ids.Version
	lsn   versionlog.LSN // of the first record behind
	given int            // bytes of the log, with the last piece; also of data that is gone, for which the peer need not wait
}

// fetchRequest is what a peer wants to get.
type fetchRequest struct {
	peer   ids.NodeID
	number uint64
	order  int
	after  ids.Version
	stamp  hlc.Timestamp // of after
	wants  []byte        // a bit for each subgroup
}

// wantsData reports whether the data of a subgroup is wanted.
func (q *fetchRequest) wantsData(sub ids.Subgroup) bool { return q.wants[sub/8]&(1<<(sub%8)) != 0 }

// startFetch begins a fetch from the first of the sources; they take turns.
func (n *Node) startFetch(sources []ids.NodeID, number uint64, ahead bool, layouts [][]ids.NodeID) {
	n.aims, n.fill = newHomes(layouts, n.cfg.Shards, n.cfg.Replicas), nil
	f := &fetch{number: number, sources: slices.Clone(sources), ahead: ahead, began: n.cfg.Monotonic()}
	n.fetching = f
	// Who was asked last knows where to go on; another one would have to look for that.
	if i := slices.Index(f.sources, n.source); i > 0 && f.sources[0] != n.cfg.Self.Node {
		f.sources[0], f.sources[i] = f.sources[i], f.sources[0]
	}
	if !ahead || !n.toldBehind { // who cannot be taken in, as one member has no link to it, catches up every second
		n.log.Info("fetching what the log lacks", "sources", f.sources, "catching up", ahead)
	}
	n.toldBehind = ahead
	if f.sources[0] == n.cfg.Self.Node {
		n.giveUpCopy()
		f.order = len(n.orders) // only data lacks
		n.startFill(n.aims, true, func() { n.fetchedAll(f) })
		return
	}
	n.askNext()
}

func (n *Node) askNext() {
	f := n.fetching
	o := n.orders[f.order]
	f.asked = n.cfg.Monotonic()
	n.sendFetch(f.sources[0], f.number, f.order, moment{o.last, o.stamp}, &n.aims)
}

// sendFetch asks for the operations after one, with the data of the shards that this node keeps.
func (n *Node) sendFetch(to ids.NodeID, number uint64, order int, after moment, keeps *homes) {
	le := binary.LittleEndian
	msg := le.AppendUint64([]byte{forFetch}, number)
	msg = le.AppendUint16(msg, uint16(order))
	msg = le.AppendUint64(msg, uint64(after.ver))
	msg = le.AppendUint64(msg, uint64(after.at))
	wants := make([]byte, n.wantsBytes())
	for sub := range n.lacks {
		if keeps.keeps(n.cfg.Self.Node, ids.Subgroup(sub)) {
			wants[sub/8] |= 1 << (sub % 8)
		}
	}
	n.fab.Send(to, append(msg, wants...))
}

func (n *Node) wantsBytes() int { return len(n.lacks)/8 + 1 }

// passOn has the next source asked, if there is another one.
func (n *Node) passOn() {
	f := n.fetching
	f.sources, f.pieces = append(f.sources[1:], f.sources[0]), 0
}

// tickFetch asks another source when one does not answer, and the only one again: it may have failed to read its log, or what came
// made no sense.
func (n *Node) tickFetch() {
	f, patience := n.fetching, fetchPatience
	if f == nil || f.order == len(n.orders) || n.copying != nil {
		return
	}
	if len(f.sources) == 1 {
		patience = fetchOnly
	}
	if patience = max(patience, f.wait); n.cfg.Monotonic()-f.asked > patience {
		f.wait = min(2*patience, mostPatience)
		n.passOn()
		n.askNext()
	}
}

// gainedFetchSource takes note that another node can be asked: any member of a view that goes on.
func (n *Node) gainedFetchSource(peer ids.NodeID) {
	if f := n.fetching; f != nil && f.ahead && !slices.Contains(f.sources, peer) {
		f.sources = append(f.sources, peer)
	}
}

// lostFetchSource does without a source that there is no link to any more.
func (n *Node) lostFetchSource(peer ids.NodeID) {
	f := n.fetching
	if f == nil || len(f.sources) == 1 || !slices.Contains(f.sources, peer) {
		return // what becomes of the only one the membership decides
	}
	asked := f.sources[0] == peer
	f.sources = slices.DeleteFunc(f.sources, func(p ids.NodeID) bool { return p == peer })
	if f.pieces = 0; asked && f.order < len(n.orders) {
		n.askNext()
	}
}

func (n *Node) onFetch(from ids.NodeID, b []byte) error {
	le := binary.LittleEndian
	if len(b) != requestHead+n.wantsBytes() || int(le.Uint16(b[8:])) >= len(n.orders) {
		return errs.New(errs.Corrupt, "fetch request of %d bytes makes no sense", len(b))
	}
	q := fetchRequest{
		peer: from, number: le.Uint64(b), order: int(le.Uint16(b[8:])), after: ids.Version(le.Uint64(b[10:])),
		stamp: hlc.Timestamp(le.Uint64(b[fetchHead:])), wants: slices.Clone(b[requestHead:]),
	}
	if q.number == toMend {
		n.serve(q)
		return nil
	}
	n.asked = slices.DeleteFunc(n.asked, func(q fetchRequest) bool { return q.peer == from }) // it has given that up
	n.asked = append(n.asked, q)
	n.serveFetches()
	return nil
}

// serveFetches answers the requests that the log here is complete for, and drops those of older ballots.
func (n *Node) serveFetches() {
	kept := n.asked[:0]
	for _, q := range n.asked {
		switch ok, later := n.serves(q); {
		case ok:
			n.serve(q)
		case later:
			kept = append(kept, q)
		}
	}
	n.asked = kept
}

// serves reports whether a request can be answered, now or later.
func (n *Node) serves(q fetchRequest) (now, later bool) {
	if q.number != 0 {
		number, complete := n.core.Number()
		return q.number == number && complete, q.number >= number
	}
	// What another member has delivered comes here too, if only a moment later.
	v := n.view
	return v != nil && v.open && (q.after.View() < v.ID || q.after <= n.orders[q.order].last), true
}

// forgetFetches drops what a peer asked for over a link that is gone.
func (n *Node) forgetFetches(peer ids.NodeID) {
	delete(n.served, peer)
	n.endSending(peer)
	n.asked = slices.DeleteFunc(n.asked, func(q fetchRequest) bool { return q.peer == peer })
}

// These end a scan.
var (
	errEnough    = errors.New("enough")
	errOtherPast = errors.New("another operation has that version")
)

// serve answers a request, off the steps.
func (n *Node) serve(q fetchRequest) {
	last := n.goodUpTo()
	place, known := n.served[q.peer]
	if known = known && place.order == q.order && place.after == q.after && q.after <= last; !known {
		place = fetchPlace{order: q.order, after: q.after}
	}
	delete(n.served, q.peer) // it is known where it goes on once it was sent something, not when its log is to be cut
	n.cfg.Work(func() {
		msg, next, err := n.readPiece(q, place, known, last)
		if err != nil {
			n.mendFor(err, func(failed error) {
				if q.number == toMend {
					return // it asks again
				}
				if failed != nil {
					n.log.Error("cannot serve the log", "peer", q.peer, "err", err, "reason", failed)
					return
				}
				n.asked = append(n.asked, q)
				n.serveFetches()
			})
			return
		}
		e := event{kind: answerMade, peer: q.peer, msg: msg, place: next}
		if next != nil {
			e.given = next.given
		}
		n.post(e)
	})
}

// readPiece makes the reply to a request, and says where the next one will go on; nil if the asker's log does not belong to
// the order. known says that the place is where the records after q.after begin. Nothing after last is told.
func (n *Node) readPiece(q fetchRequest, place fetchPlace, known bool, last ids.Version) ([]byte, *fetchPlace, error) {
	le := binary.LittleEndian
	msg := le.AppendUint64([]byte{forReply}, q.number)
	msg = le.AppendUint16(msg, uint16(q.order))
	msg = le.AppendUint64(msg, uint64(q.after))
	msg = append(msg, replyLast)
	const kind = firstByte + replyHead - 1
	common := q.after // the last version up to q.after that is here
	if !known {
		place.lsn, common = n.cfg.Log.Locate(min(q.after, last))
	}
	o, next, ends := n.orders[q.order], place, true
	next.given = 0
	err := n.recordsFrom(place.lsn, q.after, func(lsn, end versionlog.LSN, r record.Record) error {
		h := r.Header()
		if of, err := n.orderOf(h.Subgroup); h.Kind != record.Op || err != nil || of != o {
			return nil
		}
		switch {
		case h.Version > last:
			return errEnough
		case h.Version == q.after && h.Timestamp != q.stamp:
			return errOtherPast
		case h.Version <= q.after:
			common = h.Version
			return nil
		case common != q.after:
			ends = false
			return errEnough
		}
		if len(msg) > piece {
			msg[kind], next.lsn = replyMore, lsn
			return errEnough
		}
		next.after, next.lsn = h.Version, end
		if r.DataLen() > 0 && !r.Hollow() && !q.wantsData(h.Subgroup) {
			r = r.Hollowed()
		}
		if next.given += len(r); r.Gone() {
			next.given += r.DataLen()
		}
		msg = append(msg, r...)
		return nil
	})
	if len(msg) > kind+1 && errors.As(err, new(*versionlog.Damage)) {
		msg[kind], err = replyMore, nil // the next request finds out what is behind it
	}
	if _, whole := n.cfg.Log.Whole(); whole > 0 && q.after <= whole { // asked last: what lacked may have been there at first
		return append(msg[:kind], replyCopy), nil, nil
	}
	if errors.Is(err, errOtherPast) {
		return append(msg[:kind], replyPast), nil, nil
	}
	if err != nil && !errors.Is(err, errEnough) {
		return nil, nil, err
	}
	if common != q.after {
		if msg[kind] = replyCut; ends {
			msg[kind] = replyEnds
		}
		msg = le.AppendUint64(msg, uint64(common))
		return msg, nil, nil
	}
	return msg, &next, nil
}

func (n *Node) onReply(from ids.NodeID, b []byte) error {
	le := binary.LittleEndian
	f := n.fetching
	if len(b) < replyHead {
		return errs.New(errs.Corrupt, "fetch reply of %d bytes", len(b))
	}
	if m := n.mendingBy(from, le.Uint64(b), ids.Version(le.Uint64(b[10:]))); m != nil {
		return n.onMissed(m, b[replyHead-1], b[replyHead:])
	}
	if f == nil || f.order == len(n.orders) || !slices.Contains(f.sources, from) || le.Uint64(b) != f.number || int(le.Uint16(b[8:])) != f.order ||
		ids.Version(le.Uint64(b[10:])) != n.orders[f.order].last {
		return nil // of an attempt that is over
	}
	if n.copying != nil {
		return nil // it will have more than this
	}
	kind, b := b[replyHead-1], b[replyHead:]
	switch kind {
	case replyCut, replyEnds:
		return n.onCut(f, kind == replyEnds, b)
	case replyCopy:
		n.startCopy(from)
		return nil
	case replyPast:
		n.fail(&PastError{Others: []ids.NodeID{from}})
		return nil
	}
	o := n.orders[f.order]
	recs, err := fetched(b, moment{o.last, o.stamp}, len(n.subs))
	if err != nil {
		return err
	}
	// A full node takes operations without their data, to learn of the deletions that follow them.
	full := n.admitCopies() != nil
	for i, r := range recs {
		if recs[i] = n.stored(&n.aims, r); full {
			recs[i] = r.Hollowed()
		}
	}
	if len(recs) > 0 {
		switch err := n.ingest(o, recs); {
		case errs.KindOf(err) == errs.NoSpace:
			n.abstain(err)
			return nil
		case err != nil:
			n.fail(err)
			return nil
		}
	}
	if f.ahead && n.cfg.Disk().Full() {
		n.noteFetched(from)
	}
	if from == f.sources[0] {
		f.wait = min(2*(n.cfg.Monotonic()-f.asked), mostPatience)
	}
	f.pieces++
	n.source = from
	if kind == replyLast || f.pieces%fetchSync == 0 {
		n.requestSync() // little is left to do when all has come
	}
	if f.pieces == fetchTurn {
		n.passOn()
	}
	if kind == replyLast {
		f.order++
	}
	n.fetchMore(f)
	return nil
}

// fetchMore goes on with the next piece, or with the data that is lacking.
func (n *Node) fetchMore(f *fetch) {
	if f.order < len(n.orders) {
		n.askNext()
		return
	}
	n.startFill(n.aims, true, func() { n.fetchedAll(f) })
}

// fetchedAll takes note that the log has what it lacked, and all data that this node is to keep.
func (n *Node) fetchedAll(f *fetch) {
	if n.fetching == f {
		f.came, f.end = true, n.cfg.Log.End()
		n.requestSync()
	}
}

// endFetch ends a fetch of which all has come, once that is durable.
func (n *Node) endFetch() {
	f := n.fetching
	if f == nil || !f.came {
		return
	}
	if n.durable < f.end {
		n.requestSync()
		return
	}
	if now := n.cfg.Monotonic(); f.ahead && now-f.began > fetchSoon && f.rounds < fetchRounds {
		f.rounds, f.began, f.order, f.came = f.rounds+1, now, 0, false
		n.askNext()
		return
	}
	n.fetching = nil
	if f.ahead {
		n.carryOut(n.core.CaughtUp())
		return
	}
	n.carryOut(n.core.Finished(f.number))
	n.serveFetches()
}

// onCut has the log cut that goes on where the source's does not: at once or, if that one ends there, when the next view is to be installed.
func (n *Node) onCut(f *fetch, ends bool, b []byte) error {
	if len(b) != 8 {
		return errs.New(errs.Corrupt, "a request to cut the log of %d bytes", len(b))
	}
	after, o := ids.Version(binary.LittleEndian.Uint64(b)), n.orders[f.order]
	if after >= o.last || uint64(after) < o.durable.Load() {
		return errs.New(errs.Corrupt, "a request to cut the log after %v; it ends at %v and is durable everywhere up to %v",
			after, o.last, ids.Version(o.durable.Load()))
	}
	cut := &CutError{After: after}
	if _, err := n.cfg.Log.Find(after); f.ahead || !ends || after > 0 && err != nil {
		n.fail(cut) // the order goes on without what is here
		return nil
	}
	n.cut = cut
	f.order++
	n.fetchMore(f)
	return nil
}

// goodUpTo returns the version up to which what the log has is to stay.
func (n *Node) goodUpTo() ids.Version {
	if n.cut != nil {
		return n.cut.After
	}
	return math.MaxUint64
}

// fetched cuts a reply into verified records for one of so many subgroups each, with versions and timestamps that increase beyond after.
func fetched(b []byte, after moment, subgroups int) ([]record.Record, error) {
	var recs []record.Record
	for len(b) > 0 {
		r, err := record.Parse(b)
		if err != nil {
			return nil, err
		}
		if err := r.VerifyData(); err != nil {
			return nil, err
		}
		h := r.Header()
		if h.Kind != record.Op || h.Version <= after.ver || h.Timestamp <= after.at {
			return nil, errs.New(errs.Corrupt, "fetched version %v, %v after %v, %v", h.Version, h.Timestamp, after.ver, after.at)
		}
		if int(h.Subgroup) >= subgroups {
			return nil, errs.New(errs.Corrupt, "fetched version %v for subgroup %d of %d", h.Version, h.Subgroup, subgroups)
		}
		after = moment{h.Version, h.Timestamp}
		recs, b = append(recs, r), b[len(r):]
	}
	return recs, nil
}
