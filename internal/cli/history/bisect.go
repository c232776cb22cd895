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
	// operation made them, if files were being written at the same time, or for the reasons below.
	Events  []mountcall.Event
	Skipped int  // moments between the two that could not be tested
	Thinned bool // moments between the two are no longer retained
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
	moments, gaps := found.Moments, found.Gaps
	if err := GapError("the search could blame the wrong change", gaps); err != nil {
		return c, hint.Add(err, "search up to --bad %v, or from --good %v", gaps[0].After, gaps[len(gaps)-1].Before)
	}
	if len(moments) == 0 {
		return c, hint.Add(errs.New(errs.Invalid, "nothing changed in %s between %v and %v", t.Abs(), good, bad),
			"choose an earlier good time, or a directory further up")
	}
	// The bad end may differ from the last moment by writes to files that were still open.
	points := slices.Compact(slices.Concat([]hlc.Timestamp{good}, moments, []hlc.Timestamp{bad}))
	try := func(i, left int) (Verdict, error) {
		dir, err := readableDir(t, points[i])
		if err != nil {
			return "", err
		}
		return test(Trial{points[i], dir, left})
	}
	for _, end := range []struct {
		i    int
		want Verdict
	}{{0, Good}, {len(points) - 1, Bad}} {
		if got, err := try(end.i, len(points)-1); err != nil {
			return c, err
		} else if got != end.want {
			return c, errWrongEnd(points[end.i], got, end.want)
		}
	}
	lo, hi, err := search(len(points), try)
	if err != nil {
		return c, err
	}
	c = Culprit{LastGood: points[lo], FirstBad: points[hi], Skipped: hi - lo - 1}
	log, err := Log(ctx, t, LogOptions{Since: c.LastGood + 1, Until: c.FirstBad})
	if err != nil {
		return c, err
	}
	c.Events = log.Events
	slices.Reverse(c.Events)
	// Thinning merges the changes before a retained moment, so the nanosecond before must be retained.
	_, err = mountcall.ResolveTime(ctx, t.Mount, mountcall.FormatTimestamp(c.FirstBad-1))
	if c.Thinned = errors.Is(err, errs.BeforeBeginning); c.Thinned {
		return c, nil
	} else if err != nil {
		return c, err
	}
	// The directory, or a file in it, may keep less history than the filesystem.
	for _, e := range c.Events {
		_, err := os.Lstat(mountcall.Target{Mount: t.Mount, Path: cmp.Or(e.Old, e.New).Path}.AbsAt(c.FirstBad - 1))
		c.Thinned = c.Thinned || errors.Is(err, unix.ESTALE)
	}
	return c, nil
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
		good, bad = tested[0], tested[len(tested)-1]
		i := (tested[gap] + tested[gap+1]) / 2
		if i == tested[gap] {
			return good, bad, nil
		}
		verdict, err := test(i, bad-good)
		if err != nil {
			return 0, 0, err
		}
		switch tested = slices.Insert(tested, gap+1, i); verdict {
		case Good:
			tested = tested[gap+1:]
		case Bad:
			tested = tested[:gap+2]
		}
	}
}
