package fusefs

import (
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/errs"
	"dfs/hlc"
	"dfs/ids"
	"dfs/namespace"
)

// lookupDoor finds a name that leads into the past. done is false for other names. What cannot be answered does
// not exist; the log says why.
func (f *filesystem) lookupDoor(ctx context.Context, h *fuse.InHeader, parent *node, name string, out *fuse.EntryOut) (done bool, err error) {
	switch {
	case name == historyName:
		return true, f.pastEntry(ctx, nodeKey{sort: sortHistory, ino: parent.ino}, out)
	case name == snapshotsName && parent.ino == ids.RootIno:
		return true, f.pastEntry(ctx, nodeKey{sort: sortSnapshots, ino: parent.ino}, out)
	case name == snapshotsName:
		return true, errs.NotFound
	}
	p, asks, err := parsePastName(name, f.cfg.Zone)
	if !asks {
		return false, nil
	}
	if err != nil || f.hasSnapshot(p.text) {
		if at, unknown := f.snapshot(ctx, p.text); kindOf(unknown) != errs.NotFound {
			p.spec, err = Spec{At: at}, unknown
		}
	}
	if err == nil {
		err = f.enter(ctx, h, parent, name, p, out)
	}
	if k := kindOf(err); k != errs.OK && k != errs.Interrupted {
		f.limited.warn("a name of the past leads nowhere", "name", name, "directory", parent.ino, "reason", err)
		if k != errs.IO && k != errs.Corrupt && k != errs.Unavailable {
			err = errs.NotFound
		}
	}
	return true, err
}

// enter answers the lookup of a name of the past whose SPEC was understood.
func (f *filesystem) enter(ctx context.Context, h *fuse.InHeader, parent *node, name string, p pastName, out *fuse.EntryOut) error {
	at, err := f.moment(h, parent, name, p.spec)
	if err != nil {
		return err
	}
	r, err := f.at(ctx, at)
	if err != nil {
		return err
	}
	if _, err := namespace.Stat(r, parent.ino); err != nil {
		return errs.Wrap(kindOf(err), err, "the directory did not exist at %v", at)
	}
	ino := parent.ino
	if p.base != "" {
		if ino, _, err = namespace.Lookup(r, parent.ino, p.base); err != nil {
			return errs.Wrap(kindOf(err), err, "%q did not exist at %v", p.base, at)
		}
	}
	err = f.pastEntry(ctx, nodeKey{sort: sortPast, ino: ino, at: at, door: parent.ino, name: p.base}, out)
	out.SetEntryTimeout(0) // the same name means something else later: time passes, and moments are let go
	return err
}

// moment returns the kept moment that a SPEC leads to.
func (f *filesystem) moment(h *fuse.InHeader, parent *node, name string, s Spec) (at hlc.Timestamp, err error) {
	now, asked := f.store.Physical(), s.At
	switch {
	case s.Version != 0:
		if asked, err = f.store.TimeOf(s.Version); err != nil {
			return 0, err
		}
	case s.Relative():
		asked = now - hlc.Timestamp(s.Back)
	}
	key := momentKey{process: process(h.Pid), dir: parent.id, name: name}
	at, ok := f.moments.resolve(key, now, asked, s.Relative())
	if !ok {
		return 0, errs.New(errs.BeforeBeginning, "nothing that old is kept: see dfs retention")
	}
	return at, nil
}
