package archive

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sync/semaphore"

	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A lifecycle rule of a bucket may archive old objects, and thawing one takes up to two days. A reader
// that stopped at the first archived object would cost the user that time for each object. So a
// reader names all archived objects that it needs, or may need, in one error (BA7).

// A ThawError lists the archived objects that a reader needs. It means store.Archived.
type ThawError struct {
	URLs []string // ascending
	// AllData is set if the metadata is archived too. The reader then cannot tell which packs it
	// needs, so URLs has all archived objects of the chain.
	AllData bool
}

func (e *ThawError) Error() string {
	if len(e.URLs) == 1 {
		return e.URLs[0] + " is archived, and must be thawed first"
	}
	return fmt.Sprintf("%d objects are archived, and must be thawed first, such as %s", len(e.URLs), e.URLs[0])
}

func (e *ThawError) Unwrap() error { return store.ErrArchived }

// thawError returns a ThawError with a hint, or nil if there are no names.
func (a *Archive) thawError(names []string, allData bool) error {
	if len(names) == 0 {
		return nil
	}
	e := &ThawError{AllData: allData}
	for _, name := range names {
		e.URLs = append(e.URLs, a.Store.Location().URL(name))
	}
	slices.Sort(e.URLs)
	e.URLs = slices.Compact(e.URLs)
	advice := "thaw the listed objects, as with aws s3api restore-object, and try again"
	if allData {
		advice += "; if you leave out those in data/, the next try lists just the data that it needs"
	}
	return hint.Add(e, "%s", advice)
}

type progressFunc = func(activity string, done, total int64)

// findArchived returns those of some objects that are archived. It leaves an object that is missing
// or unreadable to the download. progress is like Archive.Progress.
func (c *chain) findArchived(ctx context.Context, names []string, progress progressFunc) (archived []string, _ error) {
	if c.Store.Location().IsDir() {
		return nil, nil
	}
	get := func(ctx context.Context, i int) (bool, error) {
		o := c.objects[names[i]]
		o.Name = names[i]
		err := c.ask(ctx, o.Name, func(s store.Store) error { return s.Probe(ctx, o) })
		switch store.Judge(err) {
		case store.Archived:
			return true, nil
		case store.Gone, store.Damaged, store.Unreadable:
			return false, nil
		default:
			return false, err
		}
	}
	var done, total int64
	for _, name := range names {
		total += c.objects[name].Size
	}
	err := inOrder(ctx, len(names), sameSize(roundSize), get, func(i int, isArchived bool) error {
		done += c.objects[names[i]].Size
		progress("looking for archived objects", done, total)
		if isArchived {
			archived = append(archived, names[i])
		}
		return nil
	})
	return archived, err
}

// checkThawed fails with a ThawError if any of the packs with some numbers is archived.
func checkThawed(ctx context.Context, im *Image, numbers []int, progress progressFunc) error {
	names := make([]string, len(numbers))
	for i, number := range numbers {
		names[i] = im.packs[number]
	}
	archived, err := im.chain.findArchived(ctx, names, progress)
	if err != nil {
		return err
	}
	return im.chain.thawError(archived, false)
}

// allArchived returns all archived objects of a chain that a reader may need.
func (c *chain) allArchived(ctx context.Context) ([]string, error) {
	if err := c.listAll(ctx); err != nil {
		return nil, err
	}
	names := slices.Collect(maps.Keys(c.objects))
	if c.note.archived != "" {
		names = append(names, c.note.archived)
	}
	return c.findArchived(ctx, names, c.progress)
}

// listForThawing returns the ThawError for chains whose metadata is archived. cause is the error
// that has shown this.
func listForThawing(ctx context.Context, cause error, chains ...*chain) error {
	var names []string
	for _, c := range chains {
		archived, err := c.allArchived(ctx)
		if err != nil {
			return errs.Wrap(errs.KindOf(err), err, "%v; cannot list the other archived objects", cause)
		}
		names = append(names, archived...)
	}
	if len(names) == 0 { // the user has just thawed them
		return cause
	}
	return chains[0].thawError(names, true)
}

// A thawReporter tells Archive.Warn what a file of a View needs. A program stops at its first failed
// read, so that read lists the packs of the whole file.
type thawReporter struct {
	im *Image
	// turn guards reported. Other reads of the file wait for the list, or else the program could end
	// the mount before the list is out.
	turn     *semaphore.Weighted
	reported map[fileVersion]bool
}

type fileVersion struct {
	ino ids.Ino
	at  hlc.Timestamp
}

func newThawReporter(im *Image) *thawReporter {
	return &thawReporter{im: im, turn: semaphore.NewWeighted(1), reported: map[fileVersion]bool{}}
}

// report calls warn with the ThawError of a file, unless it has done so before. cause is the error of
// one of its packs, which report passes on if it cannot make the list.
func (r *thawReporter) report(ctx context.Context, f file, cause error, warn func(error)) {
	if r.turn.Acquire(ctx, 1) != nil {
		return
	}
	defer r.turn.Release(1)
	if r.reported[fileVersion{f.ino, f.at}] {
		return
	}
	numbers := map[int]bool{}
	_ = r.im.eachFragment(f, 0, f.Size, func(fr fragment) bool { // data that is in no pack needs no thawing
		numbers[fr.spans[0].blob.pack] = true
		return true
	})
	err := checkThawed(ctx, r.im, slices.Collect(maps.Keys(numbers)), func(string, int64, int64) {})
	switch {
	case ctx.Err() != nil:
		return
	case store.Judge(err) != store.Archived:
		err = cause
	}
	if len(r.reported) == maxReported {
		clear(r.reported)
	}
	r.reported[fileVersion{f.ino, f.at}] = true
	warn(err)
}
