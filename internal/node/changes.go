package node

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"dfs/fusefs"
	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/objects"
	"dfs/internal/timefmt"
	"dfs/namespace"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// The log has every operation in order, whether it changed anything or not. Whether it did, and to what, the index tells: it has the
// moment before each operation, and the moment after.

const (
	changesWait    = 20 * time.Second // how long an answer waits for something to tell
	changesAtOnce  = 1000             // in one answer
	changesScanned = 100_000          // operations looked at for one answer
	entriesAtOnce  = 2000
	maxWatchers    = 16 // the control socket serves some more at a time
)

// watchers are the programs that wait for the next operation.
type watchers struct {
	places chan struct{}
	next   atomic.Pointer[chan struct{}] // nil if nobody waits
}

func newWatchers() *watchers { return &watchers{places: make(chan struct{}, maxWatchers)} }

// wait returns a channel that is closed when something is applied after that.
func (w *watchers) wait() <-chan struct{} {
	for {
		if ch := w.next.Load(); ch != nil {
			return *ch
		}
		ch := make(chan struct{})
		if w.next.CompareAndSwap(nil, &ch) {
			return ch
		}
	}
}

// applied is called by the engine after each operation.
func (w *watchers) applied() {
	if w.next.Load() == nil {
		return
	}
	if ch := w.next.Swap(nil); ch != nil {
		close(*ch)
	}
}

// moment answers control.CommandMoment, once nothing up to that moment can be lost.
func (n *instance) moment(ctx context.Context, req control.Request) (*control.Moment, error) {
	m := &control.Moment{Version: req.After}
	if req.Since != "" {
		s, err := n.spec(ctx, req.Since)
		if err != nil {
			return nil, err
		}
		if m.Version, m.At = s.Version, s.At; s.Relative() {
			m.At = n.engine.Physical() - hlc.Timestamp(s.Back)
		}
	}
	var err error
	switch {
	case m.Version != 0:
		if m.At, err = n.engine.TimeOf(m.Version); err != nil {
			return nil, hint.Add(err, "dfs status prints the newest version")
		}
	case req.Since == "":
		m.Version, m.At = n.vlog.Last()
	}
	if _, err = n.engine.At(ctx, ids.Namespace, m.At); err != nil {
		return nil, n.late(ctx, err)
	}
	if m.Version == 0 {
		if m.Version, err = n.vlog.VersionAt(m.At); err != nil {
			return nil, err
		}
	}
	return m, n.stillKept(m.At)
}

// spec reads what may follow @t=. As in the mount, a snapshot takes precedence over a time.
func (n *instance) spec(ctx context.Context, text string) (fusefs.Spec, error) {
	s, invalid := fusefs.ParseSpec(text, timefmt.Local())
	if invalid != nil { // a new snapshot may not have been applied here yet
		if _, err := n.engine.Now(ctx, ids.Namespace); err != nil {
			return s, n.late(ctx, err)
		}
	}
	if at, err := namespace.FindSnapshot(n.store.Applied(ids.Namespace), text); err == nil {
		return fusefs.Spec{At: at}, nil
	}
	return s, invalid
}

func (n *instance) stillKept(t hlc.Timestamp) error {
	if n.engine.Kept().Has(t) {
		return nil
	}
	return hint.Add(errs.New(errs.Stale, "not every moment since %v is kept", t.Time().Format(time.RFC3339)), "dfs retention")
}

// entries answers control.CommandEntries.
func (n *instance) entries(ctx context.Context, req control.Request) (*control.Entries, error) {
	r, err := n.engine.At(ctx, ids.Namespace, req.At)
	if err != nil {
		return nil, n.late(ctx, err)
	}
	out := &control.Entries{}
	namespace.List(r, req.Ino, string(req.Name), func(name string, ino ids.Ino, t namespace.Type) bool {
		if out.More = len(out.Entries) == entriesAtOnce; !out.More {
			out.Entries = append(out.Entries, control.Entry{Name: []byte(name), Ino: ino, Dir: t == namespace.Directory})
		}
		return !out.More
	})
	if n.thinned(req.Ino, req.At) {
		err := errs.New(errs.Stale, "the history of directory %d at %v was thinned", req.Ino, req.At)
		return nil, hint.Add(err, "dfs retention")
	}
	return out, n.stillKept(req.At)
}

// errEnough ends a scan.
var errEnough = errors.New("enough")

// changes answers control.CommandChanges.
func (n *instance) changes(ctx context.Context, after ids.Version) (*control.Changes, error) {
	select {
	case n.watchers.places <- struct{}{}:
		defer func() { <-n.watchers.places }()
	default:
		return nil, errs.New(errs.Busy, "%d programs watch this node already", maxWatchers)
	}
	patience := time.NewTimer(changesWait)
	defer patience.Stop()
	out := &control.Changes{Next: after}
	last, at := ids.Version(0), hlc.Timestamp(0)
	for {
		next := n.watchers.wait()
		if last, at = n.vlog.Last(); last > after {
			break
		}
		select {
		case <-next:
		case <-patience.C:
			return out, nil
		case <-ctx.Done(): // who asks may come again when there is a node again
			return nil, errs.New(errs.Unavailable, "the node is stopping")
		}
	}
	// What is told can neither be lost nor have anything come before it any more.
	if _, err := n.engine.At(ctx, ids.Namespace, at); err != nil {
		return nil, n.late(ctx, err)
	}
	from, err := n.vlog.Find(after)
	if err != nil {
		from, _ = n.vlog.Locate(after + 1)
	}
	first, scanned := hlc.Timestamp(0), 0
	err = n.vlog.Heads(from, func(_ versionlog.LSN, r record.Record) error {
		h := r.Header()
		if h.Kind != record.Op || h.Version <= after {
			return nil
		}
		if scanned++; h.Version > last || scanned > changesScanned || len(out.Changes) >= changesAtOnce {
			return errEnough
		}
		if first == 0 {
			first = h.Timestamp
		}
		out.Next = h.Version
		out.Changes = append(out.Changes, n.change(&h, r.Op())...)
		return nil
	})
	if err != nil && !errors.Is(err, errEnough) {
		return nil, err
	}
	if _, whole := n.vlog.Whole(); after < whole {
		return nil, hint.Add(errs.New(errs.Stale, "the changes after version %v are not kept, only those after %v", after, whole), "dfs retention")
	}
	if first == 0 {
		return out, nil
	}
	return out, n.stillKept(first - 1)
}

// change returns what an operation did, if that is worth telling.
func (n *instance) change(h *record.Header, b []byte) []control.Change {
	c := control.Change{Version: h.Version, At: h.Timestamp, Node: h.Origin}
	if h.Subgroup != ids.Namespace {
		op, err := objects.Decode(b)
		if err != nil {
			return nil
		}
		return contentsChanges(c, op, objects.Begins(b))
	}
	op, err := namespace.Decode(b)
	if err != nil {
		return nil
	}
	d := difference{before: n.index.At(ids.Namespace, h.Timestamp-1), after: n.index.At(ids.Namespace, h.Timestamp), base: c}
	return n.unlessThinned(c, op, d.by(op))
}

func (n *instance) thinned(ino ids.Ino, at hlc.Timestamp) bool {
	return namespace.VisibilityAt(n.engine.Applied(ids.Namespace), ino, at) != namespace.Intact
}

// unlessThinned returns the changes found for an operation if the records that they were derived from
// are intact. Otherwise it returns what can be told from the operation alone.
func (n *instance) unlessThinned(base control.Change, op namespace.Op, found []control.Change) []control.Change {
	what, inos := subjects(op)
	if !slices.ContainsFunc(inos, func(ino ids.Ino) bool { return n.thinned(ino, base.At-1) }) {
		return found
	}
	var out []control.Change
	for _, ino := range inos {
		base.What, base.Ino = what, ino
		out = append(out, base)
	}
	return out
}

// subjects returns the inodes whose records show the effect of an operation, and what to report
// without those records.
func subjects(op namespace.Op) (what string, inos []ids.Ino) {
	switch op := op.(type) {
	case namespace.Create:
		return control.Thinned, []ids.Ino{op.Parent}
	case namespace.Link:
		return control.Thinned, []ids.Ino{op.Parent}
	case namespace.Unlink:
		return control.Thinned, []ids.Ino{op.Parent}
	case namespace.Rmdir:
		return control.Thinned, []ids.Ino{op.Parent}
	case namespace.Rename:
		return control.Thinned, []ids.Ino{op.OldParent, op.NewParent}
	case namespace.SetAttr:
		return control.Attributes, []ids.Ino{op.Ino}
	case namespace.SetXattr:
		return control.Attributes, []ids.Ino{op.Ino}
	case namespace.RemoveXattr:
		return control.Attributes, []ids.Ino{op.Ino}
	case namespace.SetFlags:
		return control.Attributes, []ids.Ino{op.Ino}
	}
	return "", nil
}

// contentsChanges says what an operation did to files. Of a run of writes the first one is told, and when the file is closed.
func contentsChanges(base control.Change, op objects.Op, begins bool) []control.Change {
	one := func(what string, ino ids.Ino) control.Change {
		c := base
		c.What, c.Ino = what, ino
		return c
	}
	switch op := op.(type) {
	case objects.Closed:
		var all []control.Change
		told := map[ids.Ino]bool{} // it names a file once for each time that it was closed
		for _, ino := range op.Inos {
			if !told[ino] {
				told[ino] = true
				all = append(all, one(control.Written, ino))
			}
		}
		return all
	case objects.SetTimes:
		if op == (objects.SetTimes{Ino: op.Ino, KeepCtime: true}) { // so did programs of before say it
			return []control.Change{one(control.Written, op.Ino)}
		}
		return []control.Change{one(control.Attributes, op.Ino)}
	case objects.Truncate:
		return []control.Change{one(control.Truncated, op.Ino)}
	}
	if ino := objects.Writes(op); begins && ino != 0 {
		return []control.Change{one(control.Modified, ino)}
	}
	return nil
}

// difference is the namespace before and after an operation.
type difference struct {
	before, after index.Reader
	base          control.Change
}

// by returns what an operation did to the tree.
func (d *difference) by(op namespace.Op) []control.Change {
	switch op := op.(type) {
	case namespace.Create:
		return d.appeared(control.Created, op.Parent, op.Name)
	case namespace.Link:
		return d.appeared(control.Linked, op.Parent, op.Name)
	case namespace.Unlink:
		return d.disappeared(op.Parent, op.Name)
	case namespace.Rmdir:
		return d.disappeared(op.Parent, op.Name)
	case namespace.Rename:
		out := d.moved(op.OldParent, op.OldName, op.NewParent, op.NewName)
		if op.Flags&namespace.RenameExchange != 0 && out != nil {
			out[0].Replaced = 0
			out = append(out, d.moved(op.NewParent, op.NewName, op.OldParent, op.OldName)...)
			out[len(out)-1].Replaced = 0
		}
		return out
	case namespace.SetAttr:
		return d.altered(op.Ino)
	case namespace.SetXattr:
		return d.altered(op.Ino)
	case namespace.RemoveXattr:
		return d.altered(op.Ino)
	case namespace.SetFlags:
		return d.altered(op.Ino)
	}
	return nil
}

func look(r index.Reader, parent ids.Ino, name string) (ino ids.Ino, dir bool) {
	ino, t, err := namespace.Lookup(r, parent, name)
	if err != nil {
		return 0, false
	}
	return ino, t == namespace.Directory
}

func (d *difference) appeared(what string, parent ids.Ino, name string) []control.Change {
	c := d.base
	was, _ := look(d.before, parent, name)
	if c.Ino, c.Dir = look(d.after, parent, name); c.Ino == 0 || c.Ino == was {
		return nil
	}
	c.What, c.To = what, &control.Place{Parent: parent, Name: []byte(name)}
	return []control.Change{c}
}

func (d *difference) disappeared(parent ids.Ino, name string) []control.Change {
	c := d.base
	is, _ := look(d.after, parent, name)
	if c.Ino, c.Dir = look(d.before, parent, name); c.Ino == 0 || is != 0 {
		return nil
	}
	c.What, c.From = control.Removed, &control.Place{Parent: parent, Name: []byte(name)}
	return []control.Change{c}
}

func (d *difference) moved(parent ids.Ino, name string, to ids.Ino, as string) []control.Change {
	out := d.appeared(control.Renamed, to, as)
	if was, _ := look(d.before, parent, name); out == nil || out[0].Ino != was {
		return nil
	}
	out[0].From = &control.Place{Parent: parent, Name: []byte(name)}
	out[0].Replaced, _ = look(d.before, to, as)
	return out
}

func (d *difference) altered(ino ids.Ino) []control.Change {
	was, missing := namespace.Stat(d.before, ino)
	is, gone := namespace.Stat(d.after, ino)
	if missing != nil || gone != nil || was == is {
		return nil
	}
	c := d.base
	c.What, c.Ino, c.Dir = control.Attributes, ino, is.IsDir()
	return []control.Change{c}
}
