package archive

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"dfs/internal/backup/store"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A Snapshot is a snapshot in a backup. Timestamps are in Unix nanoseconds.
type Snapshot struct {
	Name   string        `json:"name"`                   // the last name that the snapshot had
	Former []string      `json:"former_names,omitempty"` // its earlier names, in order
	Path   string        `json:"path"`                   // of its directory at At, from the root of the filesystem
	At     hlc.Timestamp `json:"at"`
	// Deleted is a time by which the cluster had deleted the snapshot, or 0 if it existed at the end of the backup.
	Deleted hlc.Timestamp `json:"deleted,omitempty"`
	Chain   string        `json:"chain"` // the latest chain that has the snapshot
	// LeftOut says that the snapshot's directory was excluded, so that the backup has only the names of its files.
	LeftOut bool `json:"left_out,omitempty"`

	Dir  ids.Ino             `json:"-"`
	Attr retain.SnapshotAttr `json:"-"`
}

// UniqueName returns NAME~TIME, which tells a snapshot from the others that have had its name.
func (s Snapshot) UniqueName() string {
	suffix := "~" + s.At.String()
	return s.Name[:min(len(s.Name), namespace.MaxName-len(suffix))] + suffix
}

// follow merges into s an earlier record of the same snapshot, from before a rename or from an
// older chain. earlier may be zero.
func (s *Snapshot) follow(earlier Snapshot) {
	s.LeftOut = s.LeftOut && (earlier.At == 0 || earlier.LeftOut)
	names := slices.Concat(earlier.Former, []string{earlier.Name}, s.Former)
	s.Former = nil
	for _, name := range names {
		if name != "" && name != s.Name && !slices.Contains(s.Former, name) {
			s.Former = append(s.Former, name)
		}
	}
}

func oldestFirst(byTime map[hlc.Timestamp]Snapshot) []Snapshot {
	return slices.SortedFunc(maps.Values(byTime), func(a, b Snapshot) int { return cmp.Compare(a.At, b.At) })
}

// snapshots returns the snapshots up to im.At whose files the image has, the oldest first.
func (im *Image) snapshots() ([]Snapshot, error) {
	from, to := retain.SnapshotKeys()
	im.replayRange(ids.Namespace, from, to)
	names := retain.SnapshotNames(im.x)
	slices.SortFunc(names, func(a, b retain.SnapshotName) int { return cmp.Compare(a.Until, b.Until) })
	byTime := map[hlc.Timestamp]Snapshot{}
	for _, n := range names {
		if n.At > im.At || !retain.RulesOf(im.rulesAt(n.At)).Readable(n.Dir, n.At, retain.Contents) {
			continue
		}
		s := Snapshot{Name: n.Name, At: n.At, Chain: im.chain.id.String(), Dir: n.Dir, Attr: n.Attr}
		s.Path, _ = pathOfDir(im.readAt(ids.Namespace, n.At), n.Dir)
		s.LeftOut = im.isExcluded(n.Dir, n.At)
		if n.Until != hlc.Latest {
			s.Deleted = n.Until
		}
		s.follow(byTime[n.At])
		byTime[n.At] = s
	}
	return oldestFirst(byTime), im.x.Err()
}

// Snapshots returns the snapshots of all chains, the oldest first, including those that the cluster has deleted.
//
// If a chain is damaged, is archived or has another key, Snapshots returns what it has found in the rest of the backup
// together with that error.
func (a *Archive) Snapshots(ctx context.Context) ([]Snapshot, error) {
	found, archived, err := a.findSnapshots(ctx)
	if len(archived) > 0 {
		err = listForThawing(ctx, err, archived...)
	}
	return found, err
}

// findSnapshots is Snapshots, but returns the archived chains instead of a ThawError, which takes long to make.
func (a *Archive) findSnapshots(ctx context.Context) (_ []Snapshot, archived []*chain, unreadable error) {
	chains, err := a.candidates(ctx, 1)
	if err != nil {
		return nil, nil, err
	}
	byTime := map[hlc.Timestamp]Snapshot{}
	for i, c := range chains {
		found, end, err := c.snapshots(ctx)
		switch {
		case store.Judge(err) == store.Archived:
			archived = append(archived, c)
			unreadable = err
		case isUnusable(err):
			unreadable = cmp.Or(unreadable, err)
		case err != nil && !isBeingDeleted(ctx, chains, i, err):
			return nil, nil, err
		}
		// If this chain reaches past a known snapshot and lacks it, the cluster has deleted the
		// snapshot. Mark all of them. The next loop replaces the snapshots that this chain has.
		for at, s := range byTime {
			if end > at {
				s.Deleted = cmp.Or(s.Deleted, end)
				byTime[at] = s
			}
		}
		for _, s := range found {
			s.follow(byTime[s.At])
			byTime[s.At] = s
		}
	}
	return oldestFirst(byTime), archived, unreadable
}

// snapshots returns the snapshots of a chain up to its last cut that can be read, and that cut.
func (c *chain) snapshots(ctx context.Context) (found []Snapshot, end hlc.Timestamp, _ error) {
	im, damage := c.load(ctx, 0)
	for err := damage; err != nil; {
		partial, ok := errors.AsType[partlyIntact](err)
		if !ok {
			return nil, 0, err
		}
		im, err = c.load(ctx, partial.until)
	}
	found, err := im.snapshots()
	return found, im.At, cmp.Or(err, im.Close(), damage)
}

// ErrNoSnapshot is in the error of a FindSnapshot for a name that no snapshot has had.
var ErrNoSnapshot = errs.New(errs.NotFound, "the backup has no such snapshot")

// FindSnapshot returns the moment of the snapshot with a name. Several snapshots may have had the
// name. FindSnapshot prefers snapshots that existed at the end of the backup, then deleted
// snapshots, and then renamed snapshots. It fails with errs.Invalid if the best of those classes
// has more than one.
func (a *Archive) FindSnapshot(ctx context.Context, name string) (hlc.Timestamp, error) {
	all, archived, unreadable := a.findSnapshots(ctx)
	var existing, deleted, renamed []hlc.Timestamp
	for _, s := range all {
		switch {
		case s.Name == name && s.Deleted == 0, s.UniqueName() == name:
			existing = append(existing, s.At)
		case s.Name == name:
			deleted = append(deleted, s.At)
		case slices.Contains(s.Former, name):
			renamed = append(renamed, s.At)
		}
	}
	for _, times := range [][]hlc.Timestamp{existing, deleted, renamed} {
		if len(times) == 0 {
			continue
		}
		if len(times) > 1 {
			return 0, hint.Add(errs.New(errs.Invalid, "%d snapshots have had the name %q", len(times), name),
				"pass --at a time from dfs backup snapshots; the latest is %v", times[len(times)-1])
		}
		if unreadable != nil {
			a.warn(errs.Wrap(errs.KindOf(unreadable), unreadable, "another snapshot may have had that name too"))
		} else if len(existing)+len(deleted)+len(renamed) > 1 {
			// An attacker may have encrypted the files, deleted the snapshot, and taken another under
			// the same name. The user must learn that the original is still in the backup.
			a.warn(errs.New(errs.Exists, "other snapshots have had the name %q too; see: dfs backup snapshots", name))
		}
		return times[0], nil
	}
	if len(archived) > 0 {
		return 0, listForThawing(ctx, unreadable, archived...)
	}
	return 0, cmp.Or(unreadable, ErrNoSnapshot)
}

// pathOfDir returns the path of a directory.
func pathOfDir(names index.Reader, dir ids.Ino) (path string, ok bool) {
	steps, err := namespace.Path(names, ids.RootIno, dir)
	if err != nil {
		return "", false
	}
	var elements []string
	for _, step := range steps[1:] {
		elements = append(elements, step.Name)
	}
	return "/" + strings.Join(elements, "/"), true
}
