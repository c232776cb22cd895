package shards

import (
	"encoding/binary"
	"errors"

	"dfs/internal/errs"
	"dfs/internal/fabric"
	"dfs/internal/ids"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// A source answers from its log, off the steps, whatever view it is in.

// answerLater has a message sent to a peer when fn has made it; nil is none.
func (n *Node) answerLater(to ids.NodeID, fn func() []byte) {
	n.cfg.Work(func() { n.post(event{kind: answerMade, peer: to, msg: fn()}) })
}

// fullRecord returns the record with a version, with its data, which may be in a copy; or without, if that is gone.
func (n *Node) fullRecord(v ids.Version) (record.Record, error) {
	r, err := n.recordOrCopy(v)
	n.mendFor(err, func(error) {}) // who wants it asks again

	if errs.KindOf(err) == errs.Stale || n.leftOut(v, err) { // the log may have the record still, and not the copy
		return record.Build(make([]byte, record.Size(0, 1)), record.Header{Kind: record.Op, Version: v}, nil, []byte{0}).Forgotten(), nil
	}
	return r, err
}

func (n *Node) recordOrCopy(v ids.Version) (record.Record, error) {
	lsn, err := n.cfg.Log.Find(v)
	if err != nil {
		return nil, err
	}
	r, err := n.cfg.Log.Record(lsn)
	if err != nil || !r.Hollow() || r.Gone() {
		return r, err
	}
	at, ok := n.copyHere(lsn)
	if !ok {
		return nil, &versionlog.HollowError{LSN: lsn}
	}
	return n.cfg.Log.Record(at)
}

// leftOut reports whether a version was not found because the log left it out: nobody needs it.
func (n *Node) leftOut(v ids.Version, err error) bool {
	_, whole := n.cfg.Log.Whole()
	return errs.KindOf(err) == errs.NotFound && v <= whole
}

// recordsFrom is Scan of the log, in which an operation whose data is damaged comes without it: who gets it looks for the data
// elsewhere. fn is also told where the next record is. What a damaged head hides does not matter if it is before a version.
func (n *Node) recordsFrom(from versionlog.LSN, before ids.Version, fn func(lsn, next versionlog.LSN, r record.Record) error) error {
	for {
		err := n.cfg.Log.Scan(from, func(lsn versionlog.LSN, r record.Record) error {
			return fn(lsn, lsn+versionlog.LSN(r.Size()), r)
		})
		var damage *versionlog.Damage
		if !errors.As(err, &damage) {
			return err
		}
		if damage.Head {
			next, bad := n.cfg.Log.Head(damage.Next)
			if bad != nil || next.Kind() != record.Op || next.Header().Version > before {
				return err // what is behind it must not be taken for what follows
			}
			from = damage.Next
			continue
		}
		head, bad := n.cfg.Log.Head(damage.LSN)
		if bad != nil {
			return err
		}
		from = damage.Next
		if head.Kind() == record.Op {
			if err := fn(damage.LSN, from, head.Hollowed()); err != nil {
				return err
			}
		}
	}
}

// onFillWanted sends the records of a batch that are here.
func (n *Node) onFillWanted(from ids.NodeID, b []byte) error {
	if len(b) < 16 || len(b)%8 != 0 || len(b)/8-1 > batchRecords+1 {
		return errs.New(errs.Corrupt, "request for data of %d bytes", len(b))
	}
	n.cfg.Work(func() {
		msg := append([]byte{forFilled}, b[:8]...)
		for b := b[8:]; len(b) > 0; b = b[8:] {
			r, err := n.fullRecord(ids.Version(binary.LittleEndian.Uint64(b)))
			if err == nil && len(msg)+len(r) > fabric.MaxMessage {
				break // what it does not get it asks for again
			}
			if err == nil {
				msg = append(msg, r...)
			}
		}
		n.post(event{kind: answerMade, peer: from, msg: msg, given: len(msg)})
	})
	return nil
}

// onCopyWanted sends a copy of a record that is damaged elsewhere.
func (n *Node) onCopyWanted(from ids.NodeID, b []byte) error {
	if len(b) != 8 {
		return errs.New(errs.Corrupt, "request for a copy of %d bytes", len(b))
	}
	n.answerLater(from, func() []byte {
		msg := append([]byte{forCopied}, b...)
		if r, err := n.fullRecord(ids.Version(binary.LittleEndian.Uint64(b))); err == nil {
			msg = append(msg, r...)
		}
		return msg
	})
	return nil
}

const readHead = 8 + 8 + 4 + 4

// onReadWanted sends bytes of the data of a record, or none.
func (n *Node) onReadWanted(from ids.NodeID, b []byte) error {
	le := binary.LittleEndian
	if len(b) != readHead || le.Uint32(b[20:]) > unitBytes || le.Uint32(b[16:]) > record.MaxData {
		return errs.New(errs.Corrupt, "request to read of %d bytes makes no sense", len(b))
	}
	n.answerLater(from, func() []byte {
		msg := append(append([]byte{forRead}, b[:8]...), readFound)
		head := len(msg)
		msg = append(msg, make([]byte, le.Uint32(b[20:]))...)
		lsn, err := n.cfg.Log.Find(ids.Version(le.Uint64(b[8:])))
		if damage := (*versionlog.Damage)(nil); errors.As(err, &damage) {
			n.mend(damage.LSN, func(failed error) {
				if failed == nil {
					_ = n.onReadWanted(from, b) // it made sense before
				}
			})
			return nil
		}
		if err == nil {
			_, err = n.readHere(lsn, int(le.Uint32(b[16:])), msg[head:])
		}
		if err != nil && !errors.Is(err, versionlog.ErrErased) { // the reader may want other blocks of the unit
			msg = msg[:head]
			msg[head-1] = readMissing
			if errs.KindOf(err) == errs.Stale || n.leftOut(ids.Version(le.Uint64(b[8:])), err) {
				msg[head-1] = readGone
			}
		}
		return msg
	})
	return nil
}

// What the answer to a read says before the data.
const (
	readMissing = 0 // it is not here, or damaged
	readFound   = 1
	readGone    = 2 // no kept moment needs it any more
)

// readHere reads data that is in this log, at the place of the record or in a copy, and says where that is.
func (n *Node) readHere(lsn versionlog.LSN, off int, p []byte) (at versionlog.LSN, err error) {
	err = n.cfg.Log.ReadData(lsn, off, p)
	var hollow *versionlog.HollowError
	if !errors.As(err, &hollow) {
		return lsn, err
	}
	at, ok := n.copyHere(lsn)
	if !ok {
		return lsn, err
	}
	return at, n.cfg.Log.ReadData(at, off, p)
}
