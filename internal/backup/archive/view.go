package archive

import (
	"cmp"
	"context"
	"slices"

	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A View reads all moments of one chain up to At, in any order, as a mount does. It is safe for concurrent use. The
// caller must not modify its fields.
type View struct {
	At, Born hlc.Timestamp // as in Image
	Shards   int
	// Index has the rows up to the end of the round of At.
	Index *index.Index
	// Retained is the moments that a search of history visits. If the cluster has thinned history
	// before its upload, Retained has only single moments up to the end of the last such gap: the
	// cuts, the snapshots of the root, and what the cluster's policy had kept. RulesAt may allow
	// further moments.
	Retained retention.Retained
	// Snapshots has the oldest first, and includes the snapshots that the cluster has deleted.
	Snapshots []Snapshot
	// Earlier lists the older chains that have a cut, the oldest first.
	Earlier []format.Chain

	im    *Image
	packs *packCache
	ahead *readAhead
	thaws *thawReporter
}

// View indexes all rows of the image. The caller must close the result before the image, and must not use the image in
// between. View fails with errs.Stale if the image lacks a part of im.At.
func (im *Image) View(ctx context.Context) (*View, error) {
	if im.At < im.cut {
		r := namespace.NewRevert(im.rows(ids.Namespace, im.At), im.names(), im.previous, im.At)
		if err := r.Check(); err != nil {
			return nil, im.refuse(err)
		}
	}
	earlier, err := im.chain.predecessors(ctx)
	if err != nil {
		return nil, err
	}
	if err := im.replayAll(ctx); err != nil {
		return nil, err
	}
	snapshots, err := im.snapshots()
	if err != nil {
		return nil, err
	}
	packs := newPackCache(im)
	return &View{
		At: im.At, Born: im.Born, Shards: im.Shards, Index: im.x, Retained: im.retained(snapshots),
		Snapshots: snapshots, Earlier: earlier, im: im, packs: packs, ahead: newReadAhead(im, packs),
		thaws: newThawReporter(im),
	}, nil
}

// predecessors returns the earlier chains that have a cut, or whose last round cannot be read.
func (c *chain) predecessors(ctx context.Context) (earlier []format.Chain, _ error) {
	chains, err := c.candidates(ctx, 1)
	for _, other := range chains {
		if other.id < c.id {
			earlier = append(earlier, other.id)
		}
	}
	return earlier, err
}

// Close ends the downloads, and frees the cache.
func (v *View) Close() { v.packs.close() }

// retained returns View.Retained.
func (im *Image) retained(snapshots []Snapshot) retention.Retained {
	var from, previous hlc.Timestamp
	points := slices.Clone(im.cuts)
	for _, cut := range im.cuts {
		if _, k := retain.Retained(im.rulesAt(cut)); k.From > previous {
			inRound, _ := slices.BinarySearch(k.Points, previous)
			points = append(points, k.Points[inRound:]...)
			points = append(points, k.From)
			from = k.From
		}
		previous = cut
	}
	for _, s := range snapshots {
		if s.Dir == ids.RootIno {
			points = append(points, s.At)
		}
	}
	return retention.Retained{From: min(from, im.At)}.With(points...)
}

// RulesAt returns the state of the namespace at the end of the round that has uploaded a moment. Its retention says
// what the backup has of that moment.
func (v *View) RulesAt(at hlc.Timestamp) index.Reader { return v.im.rulesAt(at) }

// ReadAt returns a subgroup at a moment. The caller must check with RulesAt that the backup has what it reads.
func (v *View) ReadAt(sub ids.Subgroup, at hlc.Timestamp) index.Reader { return v.im.readAt(sub, at) }

// RetainedForEntry is retain.Rules.RetainedForEntry for a backup.
//
// A horizon costs the backup something only if it has discarded versions before their upload. For
// example, a directory that keeps an hour of history loses nothing in a backup that is a minute
// behind. The horizon at 12:00 is 11:00, but the round of 11:00 had a horizon of 10:00, and so on.
//
// So the search goes back from horizon to horizon, until a round's horizon lies within that round
// itself. Before that round, only the cuts and the snapshots are certain to have the file.
func (v *View) RetainedForEntry(k retention.Retained, dir, ino ids.Ino, until hlc.Timestamp) retention.Retained {
	cuts := v.im.cuts
	for round := v.im.roundOf(until - 1); ; {
		rules := retain.RulesOf(v.RulesAt(cuts[round]))
		horizon := rules.RetainedForEntry(retention.Retained{}, dir, ino, until).From
		if horizon == 0 {
			return k
		}
		if round == 0 || horizon > cuts[round-1] {
			return rules.RetainedForEntry(k, dir, ino, until).With(cuts[:round]...)
		}
		round = v.im.roundOf(horizon)
	}
}

// CheckChain fails with errs.BeforeBeginning for a moment that the cluster had thinned before this
// chain's full backup, if an earlier chain may have the moment. A mount would otherwise round the
// time down to the previous hour or day, and the user would not learn that the exact moment still
// exists.
func (v *View) CheckChain(at hlc.Timestamp) error {
	if len(v.Earlier) == 0 || at < v.Born || at > v.im.cuts[0] || retain.RulesOf(v.RulesAt(at)).Preserves(at) {
		return nil
	}
	err := errs.New(errs.BeforeBeginning, "%v is not in the mounted chain, but may be in an earlier one", at)
	return hint.Add(err, "mount the backup with --at %v", at)
}

// missingPieces is about the number of extents and holes that one call of MissingRanges examines.
const missingPieces = 1024

// MissingRanges returns ranges of a file whose bytes the cluster itself had lost at a moment, with the group of their
// chunk. It begins at offset off. next is the offset at which to continue, or 0 at the end of the file.
//
// MissingRanges reads no data. Archive.Verify finds the damage of the target.
func (v *View) MissingRanges(ino ids.Ino, at hlc.Timestamp, off int64) (missing []contents.Part, next int64, _ error) {
	f, err := v.im.openFile(ino, at)
	if err != nil {
		return nil, 0, err
	}
	left := missingPieces
	addIfMissing := func(p contents.Piece) {
		left--
		if p.Hole {
			missing = append(missing, contents.Part{Off: p.FileOff, Len: p.Len})
		}
	}
	contents.Map(f.shard, ino, off, contents.MaxSize, func(p contents.Piece) bool {
		switch {
		case left <= 0:
			next = p.FileOff
		case p.IsRemote():
			v.im.eachLocalPiece(f, p, addIfMissing)
		default:
			left--
		}
		return next == 0
	})
	return missing, next, v.Index.Err()
}

// ReadFile fills p with the contents that a regular file had at a moment, from offset off. It returns the number of
// bytes, which is less than len(p) only at the end of the file.
//
// ReadFile fails with errs.Lost if the target does not return the right data, and has then told Archive.Warn why. It
// fails with errs.Stale if the backup never had that version, and with errs.Interrupted as soon as ctx ends.
func (v *View) ReadFile(ctx context.Context, ino ids.Ino, at hlc.Timestamp, off int64, p []byte) (int, error) {
	f, err := v.im.openFile(ino, at)
	if err != nil {
		return 0, err
	}
	p = p[:max(0, min(int64(len(p)), f.Size-off))]
	clear(p)
	var fragments []fragment
	err = v.im.eachFragment(f, off, int64(len(p)), func(fr fragment) bool {
		fragments = append(fragments, fr)
		return true
	})
	if err == errNoData && v.im.isExcluded(ino, at) {
		err = errExcluded
	}
	if err == nil {
		err = v.readFragments(ctx, f, fragments, off, p)
	}
	switch err := cmp.Or(v.Index.Err(), err); errs.KindOf(err) {
	case errs.OK:
		return len(p), nil
	case errs.Interrupted:
		return 0, err
	default:
		v.explain(ctx, f, err)
		return 0, errs.Wrap(errs.Lost, err, "read the backup")
	}
}

// explain tells Archive.Warn why a read has failed, unless it has done so before.
func (v *View) explain(ctx context.Context, f file, err error) {
	warn := func(err error) {
		path, _ := pathOf(v.ReadAt(ids.Namespace, f.at), f.ino)
		v.im.chain.warn(errs.Wrap(errs.IO, err, "cannot read %q", path))
	}
	if store.Judge(err) == store.Archived {
		v.thaws.report(ctx, f, err, warn)
	} else if v.packs.isNews(err) {
		warn(err)
	}
}

// readFragments copies the fragments of a file to p, which begins at offset off. It asks for all fragments before it
// waits for one, because each page of a database may be in another pack.
func (v *View) readFragments(ctx context.Context, f file, fragments []fragment, off int64, p []byte) error {
	requests := make([]*request, len(fragments))
	for i, fr := range fragments {
		requests[i] = v.packs.ask(fr, fr.spans[0])
	}
	v.ahead.follow(f, fragments, requests)
	for i, fr := range fragments {
		if err := v.packs.read(ctx, fr, requests[i], p[fr.fileOff-off:]); err != nil {
			return err
		}
	}
	return nil
}
