package held

import (
	"cmp"
	"time"

	"dfs/internal/fs/command"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// versions describes the versions of one row in the interval of a Search. It leaves out those that no
// call has made, such as a new access time.
type versions struct {
	last     hlc.Timestamp // of the last late version, or 0
	next     change        // of the version after the late ones, or zero
	isMoment bool          // see Search.isMomentOf
}

// A file is the versions of an inode, and of its attributes in the data shard.
type file struct{ inode, attr versions }

// A change is the last change that a row records.
type change struct {
	at     hlc.Timestamp // of the operation
	called hlc.Timestamp // the time of the first call that the row records; 0 if the mount did not hold the call
	raised bool          // a gateway may have raised called; see namespace.MaxCallAge
}

// raisedAge is the age from which the call of a client counts as raised. It has a margin for the clock of
// the gateway, which may be ahead of the group's.
const raisedAge = namespace.MaxCallAge - 5*time.Second

func changeOfInode(value []byte) change {
	n, _ := namespace.DecodeInode(value)
	c := change{at: hlc.Timestamp(n.Ctime), called: hlc.Timestamp(n.CtimeCalled)}
	if n.Btime == n.Ctime {
		c.called = hlc.Timestamp(n.BtimeCalled)
	}
	c.raised = n.Author.Node.IsClient() && c.called != 0 && time.Duration(c.at-c.called) > raisedAge
	return c
}

func changeOfAttr(value []byte) change {
	a, _ := contents.DecodeAttr(value)
	return change{at: hlc.Timestamp(a.Ctime), called: hlc.Timestamp(cmp.Or(a.Returned, a.Called))}
}

// A row is a key, and the decoder of its values.
type row struct {
	sub    ids.Subgroup
	key    []byte
	decode func(value []byte) change
}

func (s *Search) readInode(ino ids.Ino) versions {
	return s.read(row{ids.Namespace, namespace.InodeKey(ino), changeOfInode})
}

func (s *Search) readFile(e command.Entry) file {
	f := file{inode: s.readInode(e.Ino)}
	if e.Type == namespace.Regular {
		f.attr = s.read(row{s.source.DataShard(e.Ino), contents.AttrKey(e.Ino), changeOfAttr})
	}
	return f
}

func (s *Search) isLate(c change) bool {
	return s.at < c.at && (c.called != 0 && c.called <= s.at || c.raised && c.at <= s.raisedUntil)
}

// isMomentOf reports whether the given time is the timestamp of a change, or the nanosecond before. Such a
// time comes from dfs and not from a clock, and means that very moment. Otherwise the moment that one
// search names could lead to a further one, for as long as a program keeps writing.
func (s *Search) isMomentOf(c change) bool { return c.at == s.at || c.at == s.at+1 }

// maxListed is the number of versions of a row after which a binary search is cheaper than reading on.
const maxListed = 32

func (s *Search) read(r row) (v versions) {
	count := 0
	var oldest hlc.Timestamp // of the versions that were listed, if there may be more
	s.source.History(r.sub, r.key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
		if deleted {
			return since > s.at
		}
		switch c := r.decode(value); {
		case c.at != since || since > s.until:
		case s.isMomentOf(c):
			v.isMoment = true
		case since < s.at || v.last != 0:
		case s.isLate(c):
			v.last = since
		default:
			v.next = c
		}
		count++
		if count == maxListed && since > s.at {
			oldest = since
		}
		return since > s.at && oldest == 0
	})
	if oldest == 0 {
		return v
	}
	v.isMoment = s.isMomentOf(s.changeAt(r, s.at+1))
	if v.last == 0 {
		s.bisect(r, min(oldest-1, s.until), &v)
	}
	return v
}

// bisect completes v from the versions of a row up to a timestamp. The row must not have been deleted by then.
func (s *Search) bisect(r row, high hlc.Timestamp, v *versions) {
	// isEarly reports whether all versions up to t are late or precede the given time. If not, it lowers high.
	isEarly := func(t hlc.Timestamp) (change, bool) {
		c := s.changeAt(r, t)
		if c.at <= s.at || s.isLate(c) {
			return c, true
		}
		v.next = c
		high = min(c.at, t) - 1
		return c, false
	}
	for low := s.at; ; {
		c, done := isEarly(high)
		if done {
			if s.isLate(c) {
				v.last = c.at
			}
			return
		}
		middle := low + (high-low)/2
		_, ok := isEarly(middle)
		if ok {
			low = middle
		}
		if high <= s.at {
			return
		}
	}
}

// changeAt returns the last change of a row up to a timestamp, which is zero if the row did not exist.
func (s *Search) changeAt(r row, t hlc.Timestamp) change {
	value, ok := s.source.Get(r.sub, r.key, t)
	if !ok {
		return change{}
	}
	c := r.decode(value)
	if c.called == 0 && s.at < c.at && c.at < t { // a later version drops contents.Attr.Returned
		value, _ = s.source.Get(r.sub, r.key, c.at)
		c.called = r.decode(value).called
	}
	return c
}
