package history

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// Verdict is the result of testing a directory at one moment.
type Verdict string

// The values of Verdict.
const (
	Good Verdict = "good"
	Bad  Verdict = "bad"
	Skip Verdict = "skip" // the moment cannot be tested
)

// Trial is a moment that Bisect wants tested.
type Trial struct {
	At   hlc.Timestamp
	Dir  string // the absolute, read-only path of the directory then; "" if it cannot be read
	Left int    // the number of moments that may still be the first bad one
}

// Culprit is the result of Bisect.
type Culprit struct {
	LastGood, FirstBad hlc.Timestamp
	// Events has the changes after LastGood up to FirstBad, oldest first. There are several if one
	// operation made them, if two groups gave theirs the same timestamp, or for the reasons below. There
	// are none if the cause is not among the changes that the caller can see.
	Events  []mountcall.Event
	Skipped int  // moments between the two that could not be tested
	Thinned bool // moments between the two are no longer retained
}

// Exact reports whether Events is a single change, before which the test passed and after which it failed.
func (c Culprit) Exact() bool {
	if len(c.Events) == 0 || c.Skipped > 0 || c.Thinned {
		return false
	}
	// One write shows under each link of its file, but never concerns another file.
	first := c.Events[0]
	written := slices.ContainsFunc(c.Events, func(e mountcall.Event) bool {
		return e.Action == mountcall.Modified && e.Old != nil && e.Old.Ino == e.New.Ino
	})
	return !slices.ContainsFunc(c.Events, func(e mountcall.Event) bool {
		return e.Time != first.Time || written && cmp.Or(e.New, e.Old).Ino != cmp.Or(first.New, first.Old).Ino
	})
}

// Bisect finds the change below a directory after which test turned from Good to Bad, by binary
// search over the retained moments in (good, bad]. It tests both ends first, and fails with
// errs.Invalid unless they get those verdicts. An error from test ends the search. It fails with
// errs.IO if changes in the interval may be lost, because it could then blame the wrong one.
func Bisect(ctx context.Context, t mountcall.Target, good, bad hlc.Timestamp, test func(Trial) (Verdict, error)) (
	c Culprit, _ error) {
	if good >= bad {
		return c, hint.Add(errs.New(errs.Invalid, "the good time, %v, is not before the bad one, %v", good, bad),
			"to find the change that fixed something, exchange the times and negate the command")
	}
	found, err := Moments(ctx, t, good, bad)
	if err != nil {
		return c, err
	}
	moments := found.Moments
	gaps := found.Gaps
	if err := GapError("the search could blame the wrong change", gaps); err != nil {
		return c, hint.Add(err, "search up to --bad %v, or from --good %v", gaps[0].After, gaps[len(gaps)-1].Before)
	}
	if len(moments) == 0 {
		return c, hint.Add(errs.New(errs.Invalid, "nothing changed in %s between %v and %v", t.Abs(), good, bad),
			"choose an earlier good time, or a directory further up")
	}
	b := &bisector{ctx: ctx, target: t, test: test, verdicts: map[hlc.Timestamp]Verdict{}}
	b.LastGood = good
	b.FirstBad = bad
	for _, end := range []struct {
		at   hlc.Timestamp
		want Verdict
	}{{good, Good}, {bad, Bad}} {
		if got, err := b.try(end.at, len(moments)+1); err != nil {
			return c, err
		} else if got != end.want {
			return c, errWrongEnd(end.at, got, end.want)
		}
	}
	// Versions come first, because a test may well fail in the middle of a harmless save.
	if err := b.narrow(moments); err != nil {
		return c, err
	}
	began, err := b.findWrite()
	if err == nil {
		err = b.confirm(began)
	}
	return b.Culprit, err
}

// A bisector narrows the interval of its Culprit.
type bisector struct {
	Culprit
	ctx      context.Context
	target   mountcall.Target
	test     func(Trial) (Verdict, error)
	verdicts map[hlc.Timestamp]Verdict
}

// try tests a moment, unless it has done so before.
func (b *bisector) try(at hlc.Timestamp, left int) (Verdict, error) {
	if verdict, ok := b.verdicts[at]; ok {
		return verdict, nil
	}
	dir, err := readableDir(b.target, at)
	if err == nil {
		b.verdicts[at], err = b.test(Trial{at, dir, left})
	}
	return b.verdicts[at], err
}

// narrow searches ascending moments within the interval.
func (b *bisector) narrow(moments []hlc.Timestamp) error {
	points := slices.Compact(slices.Concat([]hlc.Timestamp{b.LastGood}, moments, []hlc.Timestamp{b.FirstBad}))
	lo, hi, err := search(len(points), func(i, left int) (Verdict, error) { return b.try(points[i], left) })
	b.LastGood = points[lo]
	b.FirstBad = points[hi]
	b.Skipped = hi - lo - 1
	return err
}

// writes returns the moments of the writes and other changes in the interval, or a sample of them.
func (b *bisector) writes() ([]hlc.Timestamp, error) {
	req := mountcall.MomentsRequest{Path: b.target.Path, After: b.LastGood, Until: b.FirstBad, Writes: true}
	reply, err := mountcall.Moments.Do(b.ctx, b.target.Mount, req)
	return reply.Moments, err
}

// events returns the versions or the writes in the interval, oldest first.
func (b *bisector) events(writes bool) ([]mountcall.Event, error) {
	log, err := Log(b.ctx, b.target, LogOptions{Since: b.LastGood + 1, Until: b.FirstBad, Writes: writes})
	slices.Reverse(log.Events)
	return log.Events, err
}

// findWrite narrows an interval between versions to a single write or save, and sets Events. It returns
// when that change began.
func (b *bisector) findWrite() (began hlc.Timestamp, err error) {
	if b.Skipped > 0 { // every write next to a version that cannot be tested might be skipped too
		b.Events, err = b.events(false)
		return b.FirstBad, err
	}
	moments, err := b.writes()
	if err != nil {
		return 0, err
	}
	if whole, err := b.blameSave(moments); err != nil {
		return 0, err
	} else if whole {
		return moments[0], nil
	}
	for span := hlc.Latest; b.FirstBad-b.LastGood < span && b.Skipped == 0; {
		span = b.FirstBad - b.LastGood
		if moments, err = b.writes(); err == nil {
			err = b.narrow(moments)
		}
		if err != nil {
			return 0, err
		}
	}
	b.Events, err = b.events(true)
	return b.FirstBad, err
}

// maxSave is the longest time in which several writes can count as one save.
const maxSave = hlc.Timestamp(time.Second)

// blameSave reports whether the interval is one save, which creates or empties a file and fills it, and the
// test passes for no part of the new contents. The truncation would then be the first bad moment, but what
// the user wants to see is the new version, so blameSave sets Events to that.
func (b *bisector) blameSave(moments []hlc.Timestamp) (bool, error) {
	if len(moments) < 2 || b.FirstBad-moments[0] > maxSave {
		return false, nil
	}
	versions, err := b.events(false)
	if err != nil || len(versions) != 1 || versions[0].New == nil {
		return false, err
	}
	steps, err := b.events(true)
	elsewhere := func(e mountcall.Event) bool { return e.New == nil || e.New.Ino != versions[0].New.Ino }
	if err != nil || len(steps) == 0 || slices.ContainsFunc(steps, elsewhere) || steps[0].New.Size != 0 {
		return false, err
	}
	save := b.Culprit
	if err := b.narrow(moments[1:]); err != nil || b.LastGood != save.LastGood {
		return false, err
	}
	if len(moments) > 2 {
		if empty, err := b.try(moments[0], 1); err != nil || empty == Good {
			return false, err
		}
	}
	b.Culprit = save
	b.Events = versions
	return true, nil
}

// confirm tests the nanosecond before the change began. The search knows only the changes that the caller
// can see below the directory, but the test may depend on others, for example through a symbolic link.
func (b *bisector) confirm(began hlc.Timestamp) error {
	before := began - 1
	mount := b.target.Mount
	// Thinning merges the changes before a retained moment.
	_, err := mountcall.ResolveTime(b.ctx, mountcall.Target{Mount: mount}, mountcall.FormatTimestamp(before))
	b.Thinned = errors.Is(err, errs.BeforeBeginning)
	if err != nil && !b.Thinned {
		return err
	}
	// The directory, or a file in it, may keep less history than the filesystem.
	b.Thinned = b.Thinned || slices.ContainsFunc(b.Events, func(e mountcall.Event) bool {
		_, err := os.Lstat(mountcall.Target{Mount: mount, Path: cmp.Or(e.Old, e.New).Path}.AbsAt(before))
		return errors.Is(err, unix.ESTALE)
	})
	if !b.Exact() {
		return nil
	}
	verdict, err := b.try(before, 1)
	switch verdict {
	case Bad:
		b.FirstBad = before
		b.Events = nil
	case Skip:
		b.Skipped++
	}
	return err
}

func errWrongEnd(at hlc.Timestamp, got, want Verdict) error {
	switch got {
	case Good:
		return hint.Add(errs.New(errs.Invalid, "the command succeeds at the bad time, %v", at),
			"choose another --bad, and make the command name files relative to its working directory")
	case Bad:
		return hint.Add(errs.New(errs.Invalid, "the command fails at the good time, %v", at),
			"choose another --good; a command that writes in the directory needs --copy")
	}
	return hint.Add(errs.New(errs.Invalid, "the %s time, %v, cannot be tested", want, at),
		"choose another --%s; dfs log lists the changes", want)
}

// readableDir returns the path of a directory at a moment, or "" if it did not exist, was closed to
// the caller, or was thinned.
func readableDir(t mountcall.Target, at hlc.Timestamp) (string, error) {
	// The second path follows renames of the directory.
	for _, dir := range []string{t.AbsAt(at), filepath.Join(t.Abs(), mountcall.TimestampName(at))} {
		f, err := os.Open(dir + "/")
		if err == nil {
			_, err = f.ReadDir(1)
			f.Close()
		}
		switch {
		case err == nil || errors.Is(err, io.EOF):
			return dir, nil
		case !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) &&
			!errors.Is(err, unix.ENOTDIR) && !errors.Is(err, unix.ESTALE):
			return "", errs.Wrap(errs.IO, err, "read the directory at %v", at)
		}
	}
	return "", nil
}

// search returns a good and a bad one of n points with only skipped ones in between. The first point
// is good and the last one bad. It tests no point twice.
func search(n int, test func(i, left int) (Verdict, error)) (good, bad int, _ error) {
	tested := []int{0, n - 1} // good, the skipped points in order, and bad
	for {
		// Halve the widest gap. Skipped points come in runs, so that is the most likely to be testable.
		gap := 0
		for k := range len(tested) - 1 {
			if tested[k+1]-tested[k] > tested[gap+1]-tested[gap] {
				gap = k
			}
		}
		good = tested[0]
		bad = tested[len(tested)-1]
		i := (tested[gap] + tested[gap+1]) / 2
		if i == tested[gap] {
			return good, bad, nil
		}
		verdict, err := test(i, bad-good)
		if err != nil {
			return 0, 0, err
		}
		tested = slices.Insert(tested, gap+1, i)
		switch verdict {
		case Good:
			tested = tested[gap+1:]
		case Bad:
			tested = tested[:gap+2]
		}
	}
}
