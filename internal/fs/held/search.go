package held

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// MaxDelay is far longer than a mount holds a call while all groups are up. An outage holds calls for as long
// as it lasts.
const MaxDelay = hlc.Timestamp(10 * time.Minute)

// recoveryTime is the time within which the calls that one outage has held take effect.
const recoveryTime = hlc.Timestamp(30 * time.Second)

// A Source is the history of a cluster or of a backup. It keeps the errors of its reads for its owner.
type Source interface {
	// Get returns the value of a key at a timestamp.
	Get(sub ids.Subgroup, key []byte, at hlc.Timestamp) (value []byte, ok bool)
	// History and ChangedKeys are those of an index.Index.
	History(sub ids.Subgroup, key []byte, fn func(since hlc.Timestamp, value []byte, deleted bool) bool)
	ChangedKeys(sub ids.Subgroup, from, to []byte, after, until hlc.Timestamp, fn func(key []byte) bool)
	// DataShard returns the subgroup that stores a file's contents.
	DataShard(ino ids.Ino) ids.Subgroup

	// Changed returns at least those entries whose inode or attributes have a version in the interval of
	// the search, including its ends. It may modify its argument. An error ends the search.
	Changed(entries []command.Entry) ([]command.Entry, error)
	// May reports whether the user has a right on a directory at a timestamp.
	May(dir command.Entry, at hlc.Timestamp, want namespace.Right) bool
	// Each calls fn for the numbers below count. It calls fn concurrently only if Get and History allow that.
	Each(count int, fn func(i int))
}

// A Search finds the calls that had returned by one time. It is not safe for concurrent use.
type Search struct {
	source    Source
	then      index.Reader
	at, until hlc.Timestamp

	visited     map[ids.Ino]bool // directories
	names, data hlc.Timestamp    // the last late version in the namespace and in a data shard, or 0
	raised      hlc.Timestamp    // the first version whose call may be earlier than its row says, or 0
	ordinary    hlc.Timestamp    // the first other version that is not late, or 0
	raisedUntil hlc.Timestamp    // the raised versions up to here count as late
	isMoment    bool             // see isMomentOf
}

// NewSearch begins a search for the calls that had returned by at, and took effect in (at, until]. then
// is the namespace at the timestamp at.
func NewSearch(source Source, then index.Reader, at, until hlc.Timestamp) *Search {
	return &Search{source: source, then: then, at: at, until: until, visited: map[ids.Ino]bool{}}
}

// Result returns what the search has found. It is empty if the given time is the timestamp of a change on the
// path, or the nanosecond before.
func (s *Search) Result() (result mountcall.LagReply) {
	if s.isMoment {
		return result
	}
	moment := max(s.names, s.data)
	if moment != 0 {
		result.Lag = &mountcall.Lag{Time: s.at, Moment: moment, OnlyWrites: s.names == 0}
	}
	if s.raised != 0 {
		result.Doubt = fmt.Sprintf("an outage has delayed some calls of a client until %v; "+
			"they may be from before or after the given time", s.raised)
	}
	return result
}

// A binding is a directory entry, and a timestamp at which the entry existed.
type binding struct {
	command.Entry
	at hlc.Timestamp
}

// Path searches at and below a path. The path begins at a directory that existed at the timestamp
// since, which must not precede the given time. Path reports whether the path existed at the given time,
// or has come into being through a late call.
func (s *Search) Path(dir command.Entry, since hlc.Timestamp, names []string) (found bool, _ error) {
	found, err := s.walk(binding{dir, since}, names)
	stoodStill := s.ordinary == 0 || s.ordinary > s.raised-recoveryTime
	if err != nil || s.raised == 0 || s.raisedUntil != 0 || !stoodStill {
		return found, err
	}
	s.raisedUntil = s.raised + recoveryTime
	clear(s.visited)
	return s.walk(binding{dir, since}, names)
}

func (s *Search) walk(b binding, names []string) (found bool, _ error) {
	if len(names) == 0 {
		r := s.readFile(b.Entry)
		s.add(r)
		return b.at == s.at || r.inode.last != 0, s.descend(b, r.inode)
	}
	if b.Type != namespace.Directory || !s.source.May(b.Entry, b.at, namespace.MayExecute) {
		return false, nil
	}
	dir := s.readInode(b.Ino)
	s.isMoment = s.isMoment || dir.isMoment
	old, existed := s.lookup(b.Ino, names[0], s.at)
	next := s.bound(b.Ino, names[0], dir, old.Ino)
	if len(names) > 1 && dir.last != 0 {
		// The other changes of a directory above the path do not count, but its removal and its rename do.
		moved, _ := s.lookup(b.Ino, names[0], dir.last)
		if moved.Ino != old.Ino && (existed || s.existed(moved.Ino)) {
			s.names = max(s.names, dir.last)
		}
	}
	if existed {
		next = append(next, old)
	}
	for _, child := range next {
		ok, err := s.walk(child, names[1:])
		if err != nil {
			return false, err
		}
		found = found || ok
	}
	return found, nil
}

// descend searches below a binding if that is a directory. own has the versions of the directory's inode.
func (s *Search) descend(dir binding, own versions) error {
	if dir.Type != namespace.Directory || s.visited[dir.Ino] ||
		!s.source.May(dir.Entry, dir.at, namespace.MayRead) || !s.source.May(dir.Entry, dir.at, namespace.MayExecute) {
		return nil
	}
	s.visited[dir.Ino] = true
	var listed []command.Entry
	if dir.at == s.at || s.existed(dir.Ino) {
		listed = command.ListEntries(s.then, dir.Ino)
	}
	isFile := func(e command.Entry) bool { return e.Type != namespace.Directory }
	subdirs := slices.DeleteFunc(slices.Clone(listed), isFile)
	changed, err := s.source.Changed(listed)
	if err != nil {
		return err
	}
	var suspects []binding
	for _, e := range changed {
		suspects = append(suspects, binding{e, s.at})
	}
	suspects = append(suspects, s.added(dir.Ino, own)...)
	files := make([]file, len(suspects))
	s.source.Each(len(suspects), func(i int) { files[i] = s.readFile(suspects[i].Entry) })
	for i, b := range suspects {
		s.add(files[i])
		if err := s.descend(b, files[i].inode); err != nil {
			return err
		}
	}
	for _, e := range subdirs { // those that have changed are visited already
		if err := s.descend(binding{e, s.at}, versions{}); err != nil {
			return err
		}
	}
	return nil
}

// added returns the entries that late calls may have added to a directory with the given versions.
func (s *Search) added(dir ids.Ino, own versions) []binding {
	end := max(own.last, own.next.at)
	if end == 0 {
		return nil
	}
	var names []string
	from := namespace.DirentKey(dir, "")
	s.source.ChangedKeys(ids.Namespace, from, namespace.DirentKey(dir+1, ""), s.at, end, func(key []byte) bool {
		names = append(names, string(key[len(from):]))
		return true
	})
	found := make([][]binding, len(names))
	s.source.Each(len(names), func(i int) { found[i] = s.bound(dir, names[i], own, 0) })
	return slices.Concat(found...)
}

// bound returns the inodes other than except to which late calls may have bound a name in a directory
// with the given versions.
//
// A directory records only the last call of a batch. So the first version that is not late may still
// include late calls, and the inodes tell.
func (s *Search) bound(dir ids.Ino, name string, own versions, except ids.Ino) (found []binding) {
	previous := except
	for _, at := range []hlc.Timestamp{own.last, own.next.at} {
		if at == 0 {
			continue
		}
		b, ok := s.lookup(dir, name, at)
		if ok && b.Ino != except && b.Ino != previous {
			found = append(found, b)
		}
		previous = b.Ino
	}
	return found
}

func (s *Search) lookup(dir ids.Ino, name string, at hlc.Timestamp) (_ binding, ok bool) {
	value, ok := s.source.Get(ids.Namespace, namespace.DirentKey(dir, name), at)
	if !ok {
		return binding{}, false
	}
	ino, typ, err := namespace.DecodeDirent(value)
	return binding{command.Entry{Dir: dir, Name: name, Ino: ino, Type: typ}, at}, err == nil
}

// existed reports whether an inode existed at the given time.
func (s *Search) existed(ino ids.Ino) bool {
	_, ok := s.source.Get(ids.Namespace, namespace.InodeKey(ino), s.at)
	return ok
}

func (s *Search) add(f file) {
	s.names = max(s.names, f.inode.last)
	s.data = max(s.data, f.attr.last)
	for _, next := range []change{f.inode.next, f.attr.next} {
		switch {
		case next.raised:
			s.raised = min(cmp.Or(s.raised, hlc.Latest), next.at)
		case next.at != 0:
			s.ordinary = min(cmp.Or(s.ordinary, hlc.Latest), next.at)
		}
	}
	s.isMoment = s.isMoment || f.inode.isMoment || f.attr.isMoment
}
