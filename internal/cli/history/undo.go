package history

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

const (
	parallelRollbacks = 8                        // well below the commands that a mount runs for one user
	maxSpareBytes     = mountcall.MaxRequest / 2 // of the paths that one request spares
)

// An Undo reverses a restore.
//
// A rollback of the whole path would also discard what people have done there since. Suppose that a
// user undeletes src/a, edits src/b, and then undoes the restore of src. The Undo rolls back only the
// subtrees that the restore changed, so src/b stays. If the user has edited src/a too, that edit is
// later work, which the Undo discards only if the caller names it.
type Undo struct {
	Top    mountcall.Target // the highest path that the restore changed
	Before hlc.Timestamp    // just before the first change of the restore
	// After is the end of the restore. It is 0 if the restore has failed, or if another program has worked in a restored
	// path meanwhile. Nothing then tells the restore's changes from later work, so all changes count as both.
	After   hlc.Timestamp
	Touch   bool // as in RestoreOptions
	Partial bool // as in RestoreOptions

	// changed has the paths that the restore changed. An Undo from a command line lacks them, and
	// takes the paths that differ between Before and After.
	changed map[string]bool

	// overlapped says that other programs may have changed other paths below Top while the restore ran. An Undo
	// from a command line would take their work for the restore's, and discard it without a word. So Command
	// leaves After out, and that Undo discards nothing that the user has not seen.
	overlapped bool
}

// newUndo returns the Undo of a restore that has just ended, or nil if the restore changed nothing.
func newUndo(ctx context.Context, m mountcall.Mount, done Restored, touch bool) *Undo {
	if done.Before == 0 {
		return nil
	}
	u := &Undo{
		Top:     mountcall.Target{Mount: m, Path: done.Top},
		Before:  done.Before,
		After:   done.After,
		Touch:   touch,
		Partial: (done.LostNow || done.Closed > 0) && !done.New,
		changed: map[string]bool{done.Top: done.New},
	}
	if done.Overlap != "" {
		u.After = 0
	}
	for _, c := range done.Changes {
		u.changed[c.Path] = true
		u.changed[cmp.Or(c.From, c.Path)] = true
	}
	// A new tree needs the check too. The tree gets its name before the restore ends, and a program that
	// waits for the name can write there at once.
	if u.After != 0 {
		during, err := Diff(ctx, u.Top, u.Before, u.After)
		u.overlapped = err != nil || slices.ContainsFunc(during.Changes, u.isOtherWork)
	}
	return u
}

// isOtherWork reports whether a change is in a path that the restore has left alone.
func (u Undo) isOtherWork(c mountcall.Change) bool {
	was, is := pathsOf(c)
	return !u.changed[was] && !u.changed[is] && isWork(c)
}

// isWork is false for a file that has only gained or lost a hard link under another name.
func isWork(c mountcall.Change) bool {
	was, is := pathsOf(c)
	return was != is || !slices.Equal(c.Fields, []string{"links"})
}

// Command returns the shell command that runs the Undo, or "" if u is nil.
func (u *Undo) Command() string {
	if u == nil {
		return ""
	}
	command := "dfs restore --undo " + mountcall.FormatTime(u.Before) + ".."
	if u.After != 0 && !u.overlapped {
		command += mountcall.FormatTime(u.After)
	}
	if u.Partial {
		command += " --partial"
	}
	if u.Touch {
		command += " --touch"
	}
	return command + " " + hint.Quote(u.Top.Abs())
}

// UndoOptions says what Undo.Run does.
type UndoOptions struct {
	DryRun   bool
	Force    bool                  // as in RestoreOptions
	Discard  string                // the Undone.LaterID of the later work that may be discarded
	Progress func(done, total int) // as in RestoreOptions; the total grows as further subtrees begin
}

// Undone is the outcome of Undo.Run.
type Undone struct {
	Restored        // the sum over all subtrees
	Later    int    // how many of the Changes discard later work; those changes come first
	LaterID  string // names the set of their paths
}

// ErrLaterWork is the error of an Undo that would discard other later work than the caller has named.
var ErrLaterWork = errs.New(errs.Exists, "nothing was undone, because that would discard work that was done since")

// Run reverses the restore. It fails as Restore does, or returns the plan and ErrLaterWork. It fails
// with errs.Busy if another program changes one of the paths while Run is working. After a failure,
// the result has an Undo if some paths may have changed.
func (u Undo) Run(ctx context.Context, o UndoOptions) (Undone, error) {
	scope, plan, err := u.plan(ctx, o)
	if err == nil && plan.Overlap != "" { // a mount was still buffering a write, which the second plan sees
		scope, plan, err = u.plan(ctx, o)
	}
	if err != nil || o.DryRun {
		return plan, err
	}
	if plan.Later > 0 && plan.LaterID != o.Discard {
		return plan, ErrLaterWork
	}
	if plan.Overlap != "" {
		err := errs.New(errs.Busy, "nothing was undone, because another program keeps changing %q", plan.Overlap)
		return plan, hint.Add(err, "stop that program, and try again")
	}
	rollback := scope.options
	rollback.DryRun = false
	rollback.Progress = o.Progress
	done, err := scope.rollBack(ctx, u.Top, rollback)
	switch {
	case err != nil:
		done.After = 0
	case done.Overlap == "":
		done.Overlap = scope.changedAfterRollback(ctx, u.Top.Mount, done.After)
	}
	if len(done.Overwritten) > 0 {
		err = u.errOverwritten(done.Overwritten, err)
	}
	done.Undo = newUndo(ctx, u.Top.Mount, done.Restored, u.Touch)
	if err != nil && done.Undo != nil {
		err = hint.Add(err, "%s; to take back what the undo has changed: %s",
			cmp.Or(hint.Of(err), "try again"), done.Undo.Command())
	}
	return done, err
}

// plan finds the scope as of now, and makes a dry run of its rollback.
func (u Undo) plan(ctx context.Context, o UndoOptions) (*undoScope, Undone, error) {
	now, err := mountcall.ResolveTime(ctx, u.Top, "")
	if err != nil {
		return nil, Undone{}, err
	}
	now = max(now, u.After)
	dryRun := RestoreOptions{
		At: u.Before, Remove: true, DryRun: true, Force: o.Force, Partial: u.Partial, Touch: u.Touch,
		unchangedSince: now, // the caller's consent covers only the work that findScope sees
	}
	scope, err := u.findScope(ctx, now, dryRun)
	if err != nil {
		return nil, Undone{}, err
	}
	scope.options = dryRun
	plan, err := scope.rollBack(ctx, u.Top, dryRun)
	return scope, plan, err
}

// errOverwritten is the error for work that has arrived too late for the rollback to stop. failure is
// the rollback's own error, or nil.
func (u Undo) errOverwritten(all []mountcall.Work, failure error) error {
	paths := fmt.Sprintf("%q", all[0].Path)
	if len(all) > 1 {
		paths += fmt.Sprintf(" and %d more", len(all)-1)
	}
	var err error = errs.New(errs.Busy, "the undo is complete, but may have overwritten work in %s", paths)
	if failure != nil {
		err = errs.Wrap(errs.KindOf(failure), failure, "the undo may have overwritten work in %s, and has stopped", paths)
	}
	advice := "that work is in " + hint.Quote(u.PathOf(all[0]))
	if next := hint.Of(failure); next != "" {
		advice += "; " + next
	}
	return hint.Add(err, "%s", advice)
}

// PathOf returns the absolute path in history that shows overwritten work.
func (u Undo) PathOf(w mountcall.Work) string {
	if w.At == 0 {
		return path.Join(u.Top.Mount.Dir, path.Dir(w.Path), "@history", path.Base(w.Path))
	}
	return path.Join(u.Top.Mount.Dir, "@t="+mountcall.FormatTime(w.At), w.Path)
}

// An undoScope is the part of the present tree that an Undo rolls back.
type undoScope struct {
	subtrees []string        // to roll back; none is below another
	spare    []string        // the paths of other work that lie in a subtree, but that the rollback can leave alone
	restored map[string]bool // the paths of the files that the restore changed: before, after and now
	later    map[string]bool // the paths of later work, before and now
	expired  []string        // the paths that cannot be compared, because their history is gone
	options  RestoreOptions  // of the dry run
	results  []Restored      // of the last rollBack, for each subtree
}

// findScope finds out what has happened since the restore. dryRun has the options of the rollback.
func (u Undo) findScope(ctx context.Context, now hlc.Timestamp, dryRun RestoreOptions) (*undoScope, error) {
	if u.changed == nil {
		during, err := Diff(ctx, u.Top, u.Before, cmp.Or(u.After, now))
		if err != nil {
			return nil, err
		}
		u.changed = changedPaths(during)
	}
	sinceBefore, err := Diff(ctx, u.Top, u.Before, now)
	if err != nil && !errors.Is(err, errs.NotFound) { // NotFound: the path exists at neither moment
		return nil, err
	}
	sinceAfter, err := Diff(ctx, u.Top, cmp.Or(u.After, u.Before), now)
	if err != nil && !errors.Is(err, errs.NotFound) {
		return nil, err
	}

	// A diff shows no change where history is gone, so an Undo in a directory that keeps no history
	// would succeed and do nothing. A rollback of the whole path knows whether that is an error.
	if len(sinceBefore.Expired) > 0 {
		dryRun.Force = true
		if _, err := restore(ctx, u.Top, dryRun); err != nil {
			return nil, err
		}
	}
	return u.scopeOf(sinceBefore, sinceAfter), nil
}

// changedPaths returns the old and the new paths in a diff.
func changedPaths(diff mountcall.DiffReply) map[string]bool {
	paths := map[string]bool{}
	for _, c := range diff.Changes {
		was, is := pathsOf(c)
		paths[was] = true
		paths[is] = true
	}
	return paths
}

// scopeOf takes the differences of the present from the moments before and after the restore.
func (u Undo) scopeOf(sinceBefore, sinceAfter mountcall.DiffReply) *undoScope {
	s := &undoScope{restored: maps.Clone(u.changed), later: changedPaths(sinceAfter), expired: sinceBefore.Expired}
	var wanted []string
	var others []mountcall.Change
	spared := slices.Concat(sinceBefore.Skipped, sinceBefore.Expired)
	for _, c := range sinceBefore.Changes {
		was, is := pathsOf(c)
		restored := u.changed[was] || u.changed[is]
		switch {
		case restored:
			s.restored[was] = true
			s.restored[is] = true
			wanted = append(wanted, mountcall.CommonAncestor(was, is)) // a rollback renames only within its path
		case u.isOtherWork(c):
			spared = append(spared, was, is)
			others = append(others, c)
		default:
			continue
		}
		if !restored || s.later[is] {
			s.later[was] = true
			s.later[is] = true
		}
	}
	s.subtrees = cover(u.Top.Path, wanted, spared)
	s.spare = s.separable(others)
	return s
}

// separable returns the paths of those changes that a rollback of the restored paths can leave alone.
//
// The subtrees avoid other work where they can. But if the restore has renamed d/a to d/b, one request
// must roll back all of d, and must be told to leave d/other alone.
//
// Work above or below a restored path is rolled back, and so is the work that is tied to that work. After
// "mv d/x d/b/x; echo >d/x", the new d/x must make room for the old d/x.
func (s *undoScope) separable(others []mountcall.Change) (paths []string) {
	tied := tiedPaths{at: map[string]bool{}, above: map[string]bool{}}
	for name, restored := range s.restored {
		if restored {
			tied.add(name)
		}
	}
	for count := -1; count != len(others); {
		count = len(others)
		others = slices.DeleteFunc(others, tied.absorb)
	}
	for _, c := range others {
		was, is := pathsOf(c)
		paths = append(paths, was, is)
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

// tiedPaths is a set of subtrees that a rollback changes.
type tiedPaths struct {
	at    map[string]bool // the tops of the subtrees
	above map[string]bool // those, and the directories above them
}

func (t tiedPaths) add(name string) {
	t.at[name] = true
	for ; !t.above[name]; name = path.Dir(name) {
		t.above[name] = true
	}
}

// touches reports whether a path is in or above one of the subtrees.
func (t tiedPaths) touches(name string) bool {
	for dir := name; dir != "."; dir = path.Dir(dir) {
		if t.at[dir] {
			return true
		}
	}
	return t.above[name]
}

// absorb reports whether a change touches the subtrees, and if so adds the names that it has changed.
func (t tiedPaths) absorb(c mountcall.Change) bool {
	was, is := pathsOf(c)
	if !t.touches(was) && !t.touches(is) {
		return false
	}
	if was != is || c.Old == nil || c.New == nil { // a chmod of a directory ties none of its entries
		t.add(was)
		t.add(is)
	}
	return true
}

// spareIn returns RestoreRequest.Spare for a subtree. If the paths do not fit into a request, spareIn
// returns none. The dry run then lists them as later work, which the undo does not discard unasked.
func (s *undoScope) spareIn(subtree string) (paths []string) {
	size := 0
	for _, name := range s.spare {
		if mountcall.Within(name, subtree) {
			paths = append(paths, name)
			size += len(name)
		}
	}
	if size+4*len(paths) > maxSpareBytes {
		return nil
	}
	return paths
}

// pathsOf returns the old and the new path of a file. They are equal if it has only one.
func pathsOf(c mountcall.Change) (was, is string) {
	return cmp.Or(c.Old, c.New).Path, cmp.Or(c.New, c.Old).Path
}

// cover returns the fewest subtrees of top that hold all wanted paths, and of the spared paths only those
// that are at or below a wanted one. Large subtrees take fewer calls, and keep the hard links within them.
func cover(top string, wanted, spared []string) (subtrees []string) {
	mixed := map[string]bool{} // a spared path is at or below it
	for _, name := range spared {
		for ; !mixed[name]; name = path.Dir(name) {
			mixed[name] = true
		}
	}
	slices.Sort(wanted)
	chosen := map[string]bool{}
	for _, name := range wanted { // a directory comes before its entries
		if !mountcall.Within(name, top) { // a directory above has been renamed
			name = top
		}
		for dir := name; dir != top; {
			dir = path.Dir(dir)
			if chosen[dir] || !mixed[dir] {
				name = dir
			}
		}
		chosen[name] = true
	}
	if chosen[top] {
		return []string{top}
	}
	return slices.Sorted(maps.Keys(chosen))
}

// chains returns the indexes of the subtrees, in lists that may be rolled back side by side.
//
// If d is missing, the rollbacks of d/a and d/b would both create d, and one would fail. The dry run
// has named d as the Top of both, so they are in one list.
func (s *undoScope) chains() (chains [][]int) {
	byTop := map[string]int{}
	for i, top := range s.subtrees {
		if s.results != nil {
			top = cmp.Or(s.results[i].Top, top)
		}
		if _, ok := byTop[top]; !ok {
			byTop[top] = len(chains)
			chains = append(chains, nil)
		}
		chains[byTop[top]] = append(chains[byTop[top]], i)
	}
	return chains
}

// restoreSubtrees sets s.results. After a failure, it begins no further subtree.
func (s *undoScope) restoreSubtrees(ctx context.Context, m mountcall.Mount, o RestoreOptions) error {
	chains := s.chains()
	s.results = make([]Restored, len(s.subtrees))
	progress := &progressSum{report: o.Progress}
	calls, failed := errgroup.WithContext(ctx)
	calls.SetLimit(parallelRollbacks)
	for _, chain := range chains {
		calls.Go(func() (err error) {
			for _, i := range chain {
				if failed.Err() != nil {
					return context.Cause(failed)
				}
				part := o
				part.Progress = progress.addPart()
				part.spare = s.spareIn(s.subtrees[i])
				s.results[i], err = restore(ctx, mountcall.Target{Mount: m, Path: s.subtrees[i]}, part)
				if err != nil {
					return err
				}
			}
			return nil
		})
	}
	return calls.Wait()
}

// A progressSum adds up the progress of concurrent restores.
type progressSum struct {
	report func(done, total int) // may be nil

	mu          sync.Mutex
	done, total int
}

// addPart returns RestoreOptions.Progress for one more restore.
func (p *progressSum) addPart() func(done, total int) {
	if p.report == nil {
		return nil
	}
	var lastDone, lastTotal int
	return func(done, total int) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.done += done - lastDone
		p.total += total - lastTotal
		lastDone = done
		lastTotal = total
		p.report(p.done, p.total)
	}
}

// rollBack restores each subtree, and sums up the results, even after a failure.
func (s *undoScope) rollBack(ctx context.Context, top mountcall.Target, o RestoreOptions) (Undone, error) {
	err := s.restoreSubtrees(ctx, top.Mount, o)
	sum := mountcall.RestoreReply{At: o.At, Top: top.Path, Expired: slices.Clone(s.expired)}
	var later, others []mountcall.RestoreChange
	digest := sha256.New()
	listed := map[mountcall.RestoreChange]bool{} // the dry runs of a chain all add the missing directory
	for _, done := range s.results {
		addCounts(&sum, done.RestoreReply)
		for _, c := range done.Changes {
			if listed[c] {
				continue
			}
			listed[c] = true
			if s.discardsWork(c) {
				later = append(later, c)
				fmt.Fprintf(digest, "%q", c.Path)
			} else {
				others = append(others, c)
			}
		}
	}
	sum.Changes = slices.Concat(later, others)
	slices.Sort(sum.Expired)
	sum.Expired = slices.Compact(sum.Expired)
	return Undone{Restored{RestoreReply: sum}, len(later), fmt.Sprintf("%x", digest.Sum(nil)[:6])}, err
}

// changedAfterRollback returns a subtree that may have changed between the end of its own rollback and the end of
// all rollbacks, or "". Such work is intact, but an undo of this undo must not take it for a part of the rollbacks.
func (s *undoScope) changedAfterRollback(ctx context.Context, m mountcall.Mount, end hlc.Timestamp) string {
	for i, name := range s.subtrees {
		ownEnd := s.results[i].After
		if ownEnd == 0 || ownEnd == end {
			continue
		}
		diff, err := Diff(ctx, mountcall.Target{Mount: m, Path: name}, ownEnd, end)
		if slices.ContainsFunc(diff.Changes, isWork) || err != nil && !errors.Is(err, errs.NotFound) {
			return name
		}
	}
	return ""
}

// addCounts adds the result of one subtree to sum, apart from its Changes.
func addCounts(sum *mountcall.RestoreReply, part mountcall.RestoreReply) {
	if part.Before != 0 && (sum.Before == 0 || part.Before < sum.Before) {
		sum.Before = part.Before
	}
	sum.After = max(sum.After, part.After)
	sum.Overlap = cmp.Or(sum.Overlap, part.Overlap)
	sum.Overwritten = append(sum.Overwritten, part.Overwritten...)
	sum.Bytes += part.Bytes
	sum.Copied += part.Copied
	sum.Reduced += part.Reduced
	sum.Split += part.Split
	sum.Purged += part.Purged
	sum.Lost += part.Lost
	sum.Closed += part.Closed
	sum.LostNow = sum.LostNow || part.LostNow
	sum.Expired = append(sum.Expired, part.Expired...)
}

// discardsWork reports whether a step of the undo takes back more than the restore has done. A path that
// findScope did not see has changed since, unless the step only sets times.
func (s *undoScope) discardsWork(c mountcall.RestoreChange) bool {
	return s.later[c.Path] || s.later[c.From] || !s.restored[c.Path] && c.Action != mountcall.Changed
}
